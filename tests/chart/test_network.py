"""Checks the networks of node daemons."""

import tomllib

from conftest import Objects, template


def render(*sets):
    objects = Objects(template(*(argument for one in sets for argument in ("--set", one))))
    config = tomllib.loads(objects["ConfigMap/weft-node"]["data"]["weft.toml"])
    return objects, objects["DaemonSet/weft-node"]["spec"]["template"], config


def test_secondary_networks_are_rails():
    _, pod, config = render("node.network.secondary={rail-1,other/rail-2}")
    assert pod["metadata"]["annotations"]["k8s.v1.cni.cncf.io/networks"] == "rail-1,other/rail-2"
    assert config["rails"] == ["net1", "net2"]
    assert "rdma" not in config


def test_daemons_on_the_hosts_network_reach_members_and_get_devices():
    objects, pod, config = render(
        "node.network.host=true",
        "node.network.rails={10.1.0.0/16}",
        "node.rdma.enabled=true",
        "node.rdma.resources.rdma/hca=1",
        "networkPolicy.enabled=true",
        "networkPolicy.hosts={10.0.0.0/16}",
    )
    assert (pod["spec"]["hostNetwork"], pod["spec"]["dnsPolicy"]) == (True, "ClusterFirstWithHostNet")
    assert pod["spec"]["containers"][0]["resources"]["limits"]["rdma/hca"] == 1
    assert (config["rails"], config["rdma"]) == (["10.1.0.0/16"], {"devices": []})
    assert {"ipBlock": {"cidr": "10.0.0.0/16"}} in objects["NetworkPolicy/weft-metadata"]["spec"]["ingress"][0]["from"]
