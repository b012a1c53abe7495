"""A real Kubernetes with three hosts on this machine, with IPv4 and IPv6. run.py starts it.

Each host has its own namespaces for processes, mounts and networks, with a containerd, a kubelet and a kube-proxy. It has the labels of
a cloud's GPU host, and says that it has GPUs. No route leads out of the cluster.
"""

import json
import os
import pathlib
import shutil
import signal
import subprocess
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
STATE, LOGS = ROOT / "target/kubernetes", ROOT / "target/kubernetes-logs"
PREFIX, SUBNET = "weft-k8s", "10.77.40"
CONTROL, PODS, SERVICES = f"{SUBNET}.1", "10.244", "10.96.0.0/16"
SUBNET_6, PODS_6, SERVICES_6 = "fd77:40:", "fd77:244", "fd77:96::/112"
HOSTS = {1: "cloud.google.com/gke-accelerator=nvidia-l4", 2: "eks.amazonaws.com/instance-gpu-manufacturer=nvidia",
         3: "kubernetes.azure.com/accelerator=nvidia"}
# Settings of the whole machine, which a kubelet would change. It gets copies.
SYSCTLS = ("vm/overcommit_memory", "vm/panic_on_oom", "kernel/panic", "kernel/panic_on_oops", "kernel/keys/root_maxkeys", "kernel/keys/root_maxbytes")
# Volumes of each host. There are two, so that a member can get a new one.
VOLUMES = (1, 2)
PLUGINS = next((folder for folder in ("/opt/cni/bin", "/usr/lib/cni") if os.path.exists(f"{folder}/bridge")), "/opt/cni/bin")


def run(*command: object, **options) -> str:
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, **options)
    if done.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))}: {done.stdout}{done.stderr}")
    return done.stdout.strip()


def write(name: str, content: dict | list | str) -> pathlib.Path:
    """Writes a file in the state folder. Kubernetes also accepts JSON for YAML."""
    file = STATE / name
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(content if isinstance(content, str) else json.dumps(content))
    return file


def spawn(name: str, namespace: str, *command: object) -> None:
    """Starts a program in a network namespace, with its own log."""
    log = LOGS / f"{name}.log"
    log.parent.mkdir(exist_ok=True)
    with log.open("w") as out:
        subprocess.Popen(["nsenter", f"--net=/run/netns/{namespace}", *map(str, command)], stdin=subprocess.DEVNULL, stdout=out,
                         stderr=out, start_new_session=True)


def kubectl(*args: object, **options) -> str:
    return run("kubectl", *args, **options)


def await_that(what: str, test, within: float = 120) -> None:
    end, why = time.monotonic() + within, "not yet"
    while time.monotonic() < end:
        try:
            if test():
                return
        except RuntimeError as error:
            why = str(error)
        time.sleep(0.5)
    raise RuntimeError(f"not within {within:.0f} s: {what}: {why}. Logs are in {LOGS}")


def networks() -> None:
    """Creates a network that connects the control plane, the hosts and this machine. Its traffic does not pass this machine's firewall."""
    run("ip", "netns", "add", PREFIX)
    inside = ("ip", "-n", PREFIX)
    run(*inside, "link", "add", "hosts", "type", "bridge")
    run(*inside, "addr", "add", f"{CONTROL}/24", "dev", "hosts")
    run(*inside, "link", "set", "hosts", "up")
    run(*inside, "link", "set", "lo", "up")
    run("ip", "link", "add", PREFIX, "type", "veth", "peer", "name", "machine", "netns", PREFIX)
    run(*inside, "link", "set", "machine", "master", "hosts", "up")
    run("ip", "addr", "add", f"{SUBNET}.254/24", "dev", PREFIX)
    run("ip", "link", "set", PREFIX, "up")
    for host in HOSTS:
        name = f"{PREFIX}-{host}"
        run("ip", "netns", "add", name)
        run("ip", "-n", name, "link", "add", "eth0", "type", "veth", "peer", "name", f"host-{host}", "netns", PREFIX)
        run(*inside, "link", "set", f"host-{host}", "master", "hosts", "up")
        run("ip", "-n", name, "addr", "add", f"{SUBNET}.{10 + host}/24", "dev", "eth0")
        run("ip", "-n", name, "link", "set", "eth0", "up")
        run("ip", "-n", name, "link", "set", "lo", "up")
        run("ip", "-n", name, "route", "add", "default", "via", CONTROL)
        run("ip", "netns", "exec", name, "sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
        run("ip", "-n", name, "addr", "add", f"{SUBNET_6}:{host}/64", "dev", "eth0", "nodad")
    for host in HOSTS:
        for name in (PREFIX, *(f"{PREFIX}-{other}" for other in HOSTS if other != host)):
            run("ip", "-n", name, "route", "add", f"{PODS}.{host}.0/24", "via", f"{SUBNET}.{10 + host}")
            if name != PREFIX:
                run("ip", "-n", name, "route", "add", f"{PODS_6}:{host}::/64", "via", f"{SUBNET_6}:{host}")


def control_plane() -> None:
    key = STATE / "accounts.key"
    run("openssl", "genrsa", "-out", key, "2048")
    access = {"clusters": [{"name": "weft", "cluster": {"server": f"https://{CONTROL}:6443", "insecure-skip-tls-verify": True}}],
              "users": [{"name": "admin", "user": {"token": "admin"}}],
              "contexts": [{"name": "weft", "context": {"cluster": "weft", "user": "admin"}}], "current-context": "weft"}
    kubeconfig = write("kubeconfig", {"apiVersion": "v1", "kind": "Config"} | access)
    spawn("etcd", PREFIX, "etcd", f"--data-dir={STATE}/etcd", "--unsafe-no-fsync")
    spawn("apiserver", PREFIX, "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--service-cluster-ip-range={SERVICES},{SERVICES_6}",
          f"--advertise-address={CONTROL}", f"--cert-dir={STATE}/apiserver", "--allow-privileged", "--authorization-mode=RBAC",
          "--kubelet-preferred-address-types=InternalIP", "--enable-aggregator-routing",
          f"--token-auth-file={write('tokens.csv', 'admin,admin,admin,system:masters')}", f"--service-account-key-file={key}",
          f"--service-account-signing-key-file={key}", "--service-account-issuer=https://kubernetes.default.svc")
    await_that("the API server is ready", lambda: kubectl("get", "--raw=/readyz") == "ok")
    spawn("controllers", PREFIX, "kube-controller-manager", f"--kubeconfig={kubeconfig}", "--leader-elect=false",
          f"--service-account-private-key-file={key}", f"--root-ca-file={STATE}/apiserver/apiserver.crt")
    spawn("scheduler", PREFIX, "kube-scheduler", f"--kubeconfig={kubeconfig}", "--leader-elect=false")
    names = f".:53 {{\n bind {CONTROL}\n errors\n kubernetes cluster.local {{\n kubeconfig {kubeconfig}\n }}\n}}\n"
    spawn("coredns", PREFIX, "coredns", f"-conf={write('Corefile', names)}")


def host(number: int, images: pathlib.Path) -> None:
    name = f"{PREFIX}-{number}"
    folder = STATE / name
    bridge = {"type": "bridge", "bridge": "pods", "isGateway": True, "hairpinMode": True,
              "ipam": {"type": "host-local", "ranges": [[{"subnet": f"{PODS}.{number}.0/24"}], [{"subnet": f"{PODS_6}:{number}::/64"}]],
                       "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}]}}
    write(f"{name}/cni/weft.conflist", {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]})
    containerd = write(f"{name}/containerd.toml", f"""
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "weft-pause:latest"
# In a container, and on some virtual machines, root may not lower OOM scores.
restrict_oom_score_adj = true
cni = {{ bin_dir = "{PLUGINS}", conf_dir = "{folder}/cni" }}
""")
    kubelet = write(f"{name}/kubelet.yaml", {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}}, "authorization": {"mode": "AlwaysAllow"},
        "cgroupDriver": "cgroupfs", "cgroupRoot": f"/{name}", "failCgroupV1": False, "failSwapOn": False,
        "clusterDNS": [CONTROL], "clusterDomain": "cluster.local", "resolvConf": "",
        "evictionHard": {"memory.available": "100Mi"}, "imageGCHighThresholdPercent": 100,
    })
    proxy = write(f"{name}/proxy.yaml", {
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration", "clusterCIDR": f"{PODS}.0.0/16",
        "clientConnection": {"kubeconfig": f"{STATE}/kubeconfig"}, "hostnameOverride": name,
        # These settings belong to the machine, so a namespace cannot change them.
        "conntrack": {"maxPerCore": 0, "min": 0},
    })
    for there in ("run", "lib", "log", *(f"lib/volumes/{volume}" for volume in VOLUMES)):
        (folder / there).mkdir(parents=True, exist_ok=True)
    # There is no registry. Only the databases of containerd change in place.
    run("cp", "--archive", "--link", images, folder / "lib/containerd")
    for database in images.glob("*/*.db"):
        run("cp", "--remove-destination", database, folder / "lib/containerd" / database.relative_to(images))
    make_cgroup(name)
    spawn(name, name, "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-ec", f"""
        mount --bind {folder}/run /run; mount --bind {folder}/lib /var/lib; mount --bind {folder}/log /var/log
        for setting in {" ".join(SYSCTLS)}; do copy=$(mktemp -p /run); cat /proc/sys/$setting >$copy; mount --bind $copy /proc/sys/$setting; done
        containerd --config={containerd} & kube-proxy --config={proxy} &
        # A kubelet exits while containerd is starting.
        until kubelet --config={kubelet} --kubeconfig={STATE}/kubeconfig --hostname-override={name} --node-ip={SUBNET}.{10 + number} \\
            --node-labels={HOSTS[number]}; do sleep 1; done""")


def cgroups(name: str) -> list[pathlib.Path]:
    """Cgroup folders of a host: one with cgroup version 2, and one for each hierarchy with version 1."""
    top = pathlib.Path("/sys/fs/cgroup")
    return [top / name] if (top / "cgroup.controllers").exists() else [one / name for one in top.iterdir() if (one / "cgroup.procs").exists()]


def make_cgroup(name: str) -> None:
    for folder in cgroups(name):
        folder.mkdir(exist_ok=True)
        # In version 1, a new cgroup has no processors.
        for file in ("cpuset.cpus", "cpuset.mems"):
            if folder.parent.name == "cpuset":
                (folder / file).write_text((folder.parent / file).read_text())


def volumes() -> None:
    """Creates local volumes, and a default storage class for them."""
    kind = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
            "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}}
    items = [kind]
    for host in HOSTS:
        here = [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [f"{PREFIX}-{host}"]}]}]
        items += [{"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"host-{host}-{volume}"}, "spec": {
            "capacity": {"storage": "100Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "local",
            "local": {"path": f"/var/lib/volumes/{volume}"}, "nodeAffinity": {"required": {"nodeSelectorTerms": here}},
        }} for volume in VOLUMES]
    kubectl("apply", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))


def up(images: pathlib.Path) -> None:
    """Starts the cluster. `images`: a root folder of containerd, which each host begins with."""
    down()
    STATE.mkdir(parents=True)
    networks()
    control_plane()
    for number in HOSTS:
        host(number, images)
    volumes()
    await_that("all hosts are ready", lambda: kubectl("get", "nodes", "--no-headers").count(" Ready ") == len(HOSTS))
    for number in HOSTS:
        kubectl("patch", "node", f"{PREFIX}-{number}", "--subresource=status", "-p", json.dumps({"status": {"capacity": {"nvidia.com/gpu": "8"}}}))


def kill(name: str) -> None:
    """Kills all processes of a host, or of the control plane."""
    for pid in run("ip", "netns", "pids", name).split():
        try:
            os.kill(int(pid), signal.SIGKILL)
        except ProcessLookupError:
            continue


def power_off(name: str) -> None:
    """Ends a host, without a last packet to anybody."""
    run("ip", "-n", name, "link", "set", "eth0", "down")
    kill(name)


def down() -> None:
    """Removes what this run has created, or an earlier one has left behind."""
    names = [name for name in (PREFIX, *(f"{PREFIX}-{host}" for host in HOSTS)) if os.path.exists(f"/run/netns/{name}")]
    for name in names:
        kill(name)
    for name in names:
        run("ip", "netns", "delete", name)
        for folder in cgroups(name):
            for one in sorted(folder.glob("**/"), reverse=True) if folder.exists() else []:
                await_that(f"{one} is empty", lambda one=one: remove(one), within=30)
    subprocess.run(["ip", "link", "delete", PREFIX], capture_output=True)
    shutil.rmtree(STATE, ignore_errors=True)


def remove(cgroup: pathlib.Path) -> bool:
    try:
        cgroup.rmdir()
    except OSError:
        return False
    return True
