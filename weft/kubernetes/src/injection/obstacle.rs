//! Why a pod is left as it is.

/// What keeps weft out of a pod. Each message says what to do.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Obstacle {
    #[error("its label weft/inject is '{0}': expected \"true\" or \"false\"")]
    Label(String),
    #[error("no container has a GPU, or seems to run vLLM or SGLang: name it in the annotation weft/containers")]
    NoEngine,
    #[error(
        "it is a container without a pod template: give its pods the label weft/inject, for the webhook. To leave it out, \
         label this object weft/inject: \"false\""
    )]
    NoTemplate,
    #[error("its templates are ranks of one engine, and only some ask for weft: give all the same label weft/inject")]
    RanksDisagree,
    #[error("the annotation weft/containers names '{0}', which is none of its containers")]
    NoSuchContainer(String),
    #[error("the annotation weft/settings is no JSON object, such as {{\"tenant\": \"acme\"}}: {0}")]
    Settings(String),
    #[error("with hostUsers: false, the node daemon cannot tell that it may attach: remove that field")]
    UserNamespace,
    #[error("container {0} has a volume at or below /opt/weft, where the connector goes: mount it elsewhere")]
    FolderTaken(String),
    #[error("the command of container {0} replaces PYTHONPATH, by which Python finds weft: append :$PYTHONPATH to it")]
    PathReplaced(String),
    #[error(
        "container {0} sets expandable_segments:True, with which vLLM takes no connector: unset it, or add \
         --enable-sleep-mode"
    )]
    ExpandableSegments(String),
    #[error("{0}, or a field on the way to it, has another type than Kubernetes expects")]
    Malformed(String),
}
