//! The pods that Kubernetes lists, whether they are ready or not. An engine of the roster follows the pod at its address.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use weft_types::EndpointId;

/// A pod of a Service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct FoundPod {
    pub(crate) name: EndpointId,
    pub(crate) ip: IpAddr,
    /// Ports of its engines; none if the Service has none.
    pub(crate) ports: Vec<u16>,
    /// It passes its readiness probe, and is not terminating.
    pub(crate) is_ready: bool,
}

/// Pods by their address. Those on a host's network share one.
#[derive(Debug)]
pub(crate) struct Pods<'a>(BTreeMap<IpAddr, Vec<&'a FoundPod>>);

impl<'a> Pods<'a> {
    pub(crate) fn new(pods: impl Iterator<Item = &'a FoundPod>) -> Self {
        let mut by_ip = BTreeMap::<_, Vec<_>>::new();
        for pod in pods {
            by_ip.entry(pod.ip).or_default().push(pod);
        }
        Self(by_ip)
    }

    /// Whether an engine's pod is known, and not ready.
    pub(crate) fn is_unready(&self, engine: &EndpointId, at: SocketAddr) -> bool {
        let likeliest = self.possible(engine, at).max_by_key(|pod| (pod.gives_name_to(engine), pod.is_ready));
        likeliest.is_some_and(|pod| !pod.is_ready)
    }

    /// Whether an engine's pod is in a Service with ports, ready or not.
    pub(crate) fn is_in_service(&self, engine: &EndpointId, at: SocketAddr) -> bool {
        self.possible(engine, at).any(|pod| !pod.ports.is_empty())
    }

    /// The pods in which an engine may run.
    fn possible(&self, engine: &EndpointId, at: SocketAddr) -> impl Iterator<Item = &&'a FoundPod> {
        let there = self.0.get(&at.ip()).into_iter().flatten();
        there.filter(move |pod| pod.ports.is_empty() || pod.ports.contains(&at.port()) || pod.gives_name_to(engine))
    }
}

impl FoundPod {
    fn gives_name_to(&self, engine: &EndpointId) -> bool {
        let rest = engine.name().as_str().strip_prefix(self.name.name().as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '-']))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_on_the_network_of_one_host_are_told_apart_by_name_or_port() {
        let ip = IpAddr::from([10, 0, 0, 1]);
        let pod = |name: &str, ports: &[u16], is_ready| FoundPod {
            name: name.parse().unwrap(),
            ip,
            ports: ports.to_vec(),
            is_ready,
        };
        let is_unready = |pods: &[FoundPod], engine: &str, port| {
            Pods::new(pods.iter()).is_unready(&engine.parse().unwrap(), SocketAddr::new(ip, port))
        };
        let named = [pod("vllm-1", &[], false), pod("vllm-10", &[], true)];
        let engines = ["vllm-1.prod", "vllm-1-dp0", "vllm-10.prod", "other"];
        assert_eq!(engines.map(|engine| is_unready(&named, engine, 80)), [true, true, false, false]);
        let at_ports = [pod("a", &[80], false), pod("b", &[81], true)];
        assert_eq!([80, 81, 82].map(|port| is_unready(&at_ports, "other", port)), [true, false, false]);
    }
}
