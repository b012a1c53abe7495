//! What the pod of an engine gets: weft's Python package, the folder of the node daemon's socket, and time to finish its
//! requests. Commands stay as they are: the package's plugin turns the connector on (`weft_kv.injected`).
//!
//! All that is added is allowed by the Pod Security Standard `restricted`. A second injection only updates the first.

pub(crate) mod engines;
pub(crate) mod fields;
mod obstacle;

use serde_json::{Map, Value, json};

use self::fields::{field, items, list, put, text};
pub use self::obstacle::Obstacle;

/// Label of pods that ask for weft.
pub(crate) const INJECT: &str = "weft/inject";
/// Label of pods that have weft.
pub(crate) const INJECTED: &str = "weft/injected";
const PACKAGE_VOLUME: &str = "weft-connector";
const SOCKET_VOLUME: &str = "weft-socket";
/// Where containers have the volume with the package.
const FOLDER: &str = "/opt/weft";
const PACKAGE: &str = "/opt/weft/python";
const SOCKET_FOLDER: &str = "/run/weft";
/// User of weft's image, and the group that the chart's node daemons admit.
const WEFT_ID: u64 = 65_532;
/// Time for routers and Services to notice that a pod terminates, before its engine refuses requests.
const NOTICE_SECONDS: u64 = 5;
/// `terminationGracePeriodSeconds` of a pod whose author has set none.
const USUAL_GRACE_SECONDS: u64 = 30;

/// Settings of the connector.
type Settings = Map<String, Value>;

/// What is the same for all pods.
#[derive(Clone, Debug, clap::Args)]
pub struct Injection {
    /// weft's image, which has the connector, such as `registry.example.com/weft:0.2.0`.
    #[arg(long)]
    pub image: String,
    /// Secret with credentials for its registry, in the namespace of the engines.
    #[arg(long = "pull-secret", value_name = "NAME")]
    pub pull_secrets: Vec<String>,
    /// Claim of the folder with the node daemon's socket, which the chart creates in each of `engines.namespaces`.
    #[arg(long, default_value = "weft-socket")]
    pub claim: String,
    /// Settings of the connector, such as `{"require_salt": true}`. A pod's annotation `weft/settings` overrides them.
    #[arg(long, value_name = "JSON", default_value = "{}", value_parser = settings)]
    pub settings: Settings,
    /// Grace period of pods that have Kubernetes' default of 30 s. Their engines finish their requests within it.
    #[arg(long, default_value_t = 120)]
    pub drain_seconds: u64,
}

fn settings(json: &str) -> Result<Settings, String> {
    serde_json::from_str(json).map_err(|error| error.to_string())
}

/// What the label `weft/inject` of a pod says; `None`: it has none.
pub(crate) fn is_wanted(pod: &Value) -> Result<Option<bool>, Obstacle> {
    match &pod["metadata"]["labels"][INJECT] {
        Value::Null => Ok(None),
        Value::String(label) => match label.to_lowercase().as_str() {
            "true" | "yes" | "on" | "enabled" => Ok(Some(true)),
            "false" | "no" | "off" | "disabled" => Ok(Some(false)),
            _ => Err(Obstacle::Label(label.clone())),
        },
        other => Err(Obstacle::Label(format!("{other} without quotes"))),
    }
}

impl Injection {
    /// A pod, or the template of one, with weft.
    pub fn apply(&self, pod: &Value) -> Result<Value, Obstacle> {
        if pod["spec"]["hostUsers"] == false {
            return Err(Obstacle::UserNamespace);
        }
        let mut settings = self.settings.clone();
        if let Some(own) = pod["metadata"]["annotations"]["weft/settings"].as_str() {
            settings.extend(self::settings(own).map_err(Obstacle::Settings)?);
        }
        let grace_seconds = pod["spec"]["terminationGracePeriodSeconds"].as_u64();
        let grace_seconds =
            grace_seconds.filter(|seconds| *seconds != USUAL_GRACE_SECONDS).unwrap_or(self.drain_seconds);
        let engines = engines::find(pod, true)?;

        let mut changed = pod.clone();
        let mut copier = init_container(pod, engines[0], "weft-connector", self.image.as_str().into());
        copier["args"] = json!(["copy-connector", PACKAGE]);
        put(list(&mut changed, "spec.initContainers")?, copier);
        for at in engines {
            let engine = &mut list(&mut changed, "spec.containers")?[at];
            engines::check(engine)?;
            let own = json!({"settings": settings, "container": at, "drain_seconds": grace_seconds});
            connect(engine, &own, grace_seconds)?;
            if !extend_path(list(engine, "env")?) {
                put(list(&mut changed, "spec.initContainers")?, path_recorder(pod, at));
            }
        }
        *field(&mut changed, "spec.terminationGracePeriodSeconds")? = grace_seconds.into();
        *field(field(&mut changed, "metadata.labels")?, INJECTED)? = "true".into();
        self.give_access(&mut changed)?;
        Ok(changed)
    }

    /// Adds the volumes, and the rights to weft's image and to the socket.
    fn give_access(&self, pod: &mut Value) -> Result<(), Obstacle> {
        let volumes = list(pod, "spec.volumes")?;
        // Cluster Autoscaler keeps a host with any other emptyDir.
        put(volumes, json!({"name": PACKAGE_VOLUME, "emptyDir": {"medium": "Memory", "sizeLimit": "128Mi"}}));
        put(volumes, json!({"name": SOCKET_VOLUME, "persistentVolumeClaim": {"claimName": self.claim}}));
        for name in &self.pull_secrets {
            put(list(pod, "spec.imagePullSecrets")?, json!({"name": name}));
        }
        let groups = list(pod, "spec.securityContext.supplementalGroups")?;
        if !groups.contains(&WEFT_ID.into()) {
            groups.push(WEFT_ID.into());
        }
        Ok(())
    }
}

/// Gives an engine its mounts and variables. `own`: what the plugin has to know.
fn connect(engine: &mut Value, own: &Value, grace_seconds: u64) -> Result<(), Obstacle> {
    let mounts = list(engine, "volumeMounts")?;
    put(mounts, json!({"name": PACKAGE_VOLUME, "mountPath": FOLDER}));
    if !mounts.iter().any(|mount| text(&mount["mountPath"]).trim_end_matches('/') == SOCKET_FOLDER) {
        mounts.push(json!({"name": SOCKET_VOLUME, "mountPath": SOCKET_FOLDER, "readOnly": true}));
    }
    let variables = list(engine, "env")?;
    // Kubernetes would expand `$(NAME)`.
    put(variables, json!({"name": "WEFT_INJECTED", "value": own.to_string().replace('$', "$$")}));
    for (name, path) in [
        ("WEFT_POD_NAME", "metadata.name"),
        ("WEFT_POD_NAMESPACE", "metadata.namespace"),
        ("WEFT_POD_IPS", "status.podIPs"),
    ] {
        put(variables, json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}));
    }
    let wait = json!({"sleep": {"seconds": NOTICE_SECONDS}});
    let hook = &engine["lifecycle"]["preStop"];
    if (hook.is_null() || *hook == wait) && grace_seconds > NOTICE_SECONDS {
        let hook = if engines::is_in_shell(engine) { wait_and_signal(&own["container"]) } else { wait };
        *field(engine, "lifecycle.preStop")? = hook;
    }
    Ok(())
}

/// A hook that also sends SIGTERM to the engines that would not get it. The plugin notes them (`weft_kv.injected.shell`).
fn wait_and_signal(container: &Value) -> Value {
    let script = format!("sleep {NOTICE_SECONDS}; kill $(cat {FOLDER}/pid-{container}-*) || true");
    json!({"exec": {"command": ["/bin/sh", "-c", script]}})
}

/// Puts the package in front of `PYTHONPATH`. Returns false if the pod itself sets none, so that its image's is replaced.
fn extend_path(variables: &mut Vec<Value>) -> bool {
    let path = |value: String| json!({"name": "PYTHONPATH", "value": value});
    let Some(at) = variables.iter().rposition(|one| one["name"] == "PYTHONPATH") else {
        variables.push(path(PACKAGE.to_owned()));
        return false;
    };
    match text(&variables[at]["value"]) {
        PACKAGE => return false,
        extended if extended.starts_with(PACKAGE) => {}
        _ if variables[at]["valueFrom"].is_object() => {
            variables[at]["name"] = "WEFT_OWN_PYTHONPATH".into();
            variables.insert(at + 1, path(format!("{PACKAGE}:$(WEFT_OWN_PYTHONPATH)")));
        }
        // An empty entry would be the working directory.
        "" => variables[at] = path(format!("{PACKAGE}/")),
        own => variables[at] = path(format!("{PACKAGE}:{own}")),
    }
    true
}

/// An init container that notes the `PYTHONPATH` of an engine's image or `envFrom`, which the package's `sitecustomize` restores.
fn path_recorder(pod: &Value, at: usize) -> Value {
    let engine = &pod["spec"]["containers"][at];
    let mut recorder = init_container(pod, at, &format!("weft-path-{at}"), engine["image"].clone());
    recorder["command"] = json!(["/bin/sh", "-c", format!("printf %s \"$PYTHONPATH\" > {FOLDER}/path-{at} || true")]);
    if !items(&engine["envFrom"]).is_empty() {
        recorder["envFrom"] = engine["envFrom"].clone();
    }
    recorder
}

/// An init container that writes into the package's volume. With the CPU and memory of the engine `at` this position, it adds
/// nothing to the pod's requests, keeps its class of service, and passes the same quotas.
fn init_container(pod: &Value, at: usize, name: &str, image: Value) -> Value {
    let engine = &pod["spec"]["containers"][at];
    let mut resources = json!({});
    for kind in ["requests", "limits"] {
        for resource in ["cpu", "memory", "ephemeral-storage"] {
            if let Some(amount) = engine["resources"][kind].get(resource) {
                resources[kind][resource] = amount.clone();
            }
        }
    }
    let user = [engine, &pod["spec"]].into_iter().find_map(|one| one["securityContext"]["runAsUser"].as_u64());
    json!({
        "name": name,
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "workingDir": "/",
        "resources": resources,
        "volumeMounts": [{"name": PACKAGE_VOLUME, "mountPath": FOLDER}],
        "securityContext": {
            "runAsUser": user.filter(|user| *user != 0).unwrap_or(WEFT_ID),
            "runAsNonRoot": true,
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        },
    })
}
