"""Kubernetes keeps its state in ConCoord. It has no nodes, so pods are only objects."""

import json
import ssl
import threading

import pytest
from certificates import Authority
from servers import BIN, Cluster, fetch, http, run, wait_for

URL = "https://127.0.0.1:6443"
TOKEN = "token-of-the-test"
PODS = "/api/v1/namespaces/default/pods"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
LABELS = {"app": "web"}
DEPLOYMENT = {
    "metadata": {"name": "web"},
    "spec": {
        "replicas": 20,
        "selector": {"matchLabels": LABELS},
        "template": {
            "metadata": {"labels": LABELS},
            "spec": {"containers": [{"name": "web", "image": "none"}]},
        },
    },
}


@pytest.mark.skipif(
    not (BIN / "kube-controller-manager").exists(),
    reason="Kubernetes is not installed: `tests/long/etcd` needs micromamba to get it",
)
def test_deployment_stays_right_while_it_is_scaled_and_leaders_die(processes):
    authority = Authority(processes.folder)
    certificate, key = authority.issue("replica")
    cluster = Cluster(processes, tls=authority.client("probe")).start(
        *("--etcd-cert-file", certificate, "--etcd-key-file", key),
        *("--etcd-trusted-ca-file", authority.file, "--etcd-write", "kube-apiserver="),
    )
    kubernetes = Kubernetes(processes, authority, cluster.urls)
    watch = PodWatch(kubernetes)
    kubernetes.request("POST", DEPLOYMENTS, DEPLOYMENT)
    pods = kubernetes.settled(20)

    for size in [30, 20, 5, 20, 20, 40, 20, 0, 10, 20]:
        leader = cluster.leader()
        # The controllers are at work when the leader dies.
        kubernetes.scale(size)
        cluster.kill(leader)
        before, pods = pods, kubernetes.settled(size)
        assert before <= pods or pods <= before, "pods were replaced without a reason"
        wait_for("the watch to agree with the list", lambda pods=pods: watch.pods() == pods)
        cluster.start_replica(leader)
        cluster.wait_until_whole()

    assert kubernetes.settled(20) == pods
    assert [process.poll() for process in kubernetes.processes] == [None, None]


class Kubernetes:
    def __init__(self, processes, authority, etcd_urls):
        folder = processes.folder
        certificate, key = authority.issue("kube-apiserver")
        self.options = {"tls": ssl.create_default_context(cafile=authority.file)}
        self.options["tls"].verify_flags &= ~ssl.VERIFY_X509_STRICT
        self.options["headers"] = {"Authorization": f"Bearer {TOKEN}"}
        (folder / "tokens.csv").write_text(f"{TOKEN},admin,admin,system:masters\n")
        run("openssl", "genrsa", "-out", folder / "accounts.key", 2048)
        server = processes.start(
            *("kube-apiserver", BIN / "kube-apiserver", f"--etcd-servers={','.join(etcd_urls)}"),
            *(f"--etcd-cafile={authority.file}", f"--etcd-certfile={certificate}"),
            *(f"--etcd-keyfile={key}", "--etcd-compaction-interval=10s"),
            *(f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}"),
            *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1"),
            *("--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.0.0.0/24"),
            *("--token-auth-file=tokens.csv", f"--service-account-issuer={URL}"),
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
        )
        wait_for("kube-apiserver", lambda: fetch(f"{URL}/readyz", **self.options), 120, 0.5)
        configuration = {
            "clusters": [
                {"name": "c", "cluster": {"server": URL, "certificate-authority": "authority.crt"}}
            ],
            "users": [{"name": "u", "user": {"token": TOKEN}}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "current-context": "c",
        }
        (folder / "kubeconfig").write_text(json.dumps(configuration))
        # It ends if it can't renew the lease of its own election.
        manager = processes.start(
            *("kube-controller-manager", BIN / "kube-controller-manager"),
            *("--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect"),
            "--controllers=deployment,replicaset,serviceaccount,garbagecollector,namespace",
        )
        self.processes = [server, manager]

    def request(self, method, path, body=None, content_type="application/json"):
        headers = self.options["headers"] | {"Content-Type": content_type}
        options = self.options | {"headers": headers, "method": method}
        return json.loads(fetch(URL + path, body and json.dumps(body).encode(), **options))

    def scale(self, size):
        patch = {"spec": {"replicas": size}}
        self.request("PATCH", f"{DEPLOYMENTS}/web", patch, "application/merge-patch+json")

    def settled(self, size):
        """Wait until the controllers report `size` pods and these exist. Return their ids."""

        def settled():
            deployment = self.request("GET", f"{DEPLOYMENTS}/web")
            assert deployment["spec"]["replicas"] == size
            status = deployment["status"]
            pods = {pod["metadata"]["uid"] for pod in self.request("GET", PODS)["items"]}
            current = status.get("observedGeneration") == deployment["metadata"]["generation"]
            return current and status.get("replicas", 0) == len(pods) == size and [pods]

        return wait_for(f"{size} pods", settled, interval_s=0.3)[0]


class PodWatch:
    """Follows the pods by events alone. It never lists them again, so a lost event shows."""

    def __init__(self, kubernetes):
        self.kubernetes, self.events = kubernetes, []
        version = kubernetes.request("GET", PODS)["metadata"]["resourceVersion"]
        threading.Thread(target=self.follow, args=[version], daemon=True).start()

    def follow(self, version):
        url = f"{URL}{PODS}?watch=1&resourceVersion={version}"
        try:
            with http(url, **self.kubernetes.options) as stream:
                for line in stream:
                    self.events.append(json.loads(line))
        except OSError as error:
            self.events.append({"type": "ERROR", "object": error})

    def pods(self):
        pods, version = set(), 0
        for event in list(self.events):
            assert event["type"] != "ERROR", event
            pod = event["object"]["metadata"]
            assert int(pod["resourceVersion"]) > version
            assert (pod["uid"] in pods) == (event["type"] != "ADDED")
            version = int(pod["resourceVersion"])
            pods = pods - {pod["uid"]} if event["type"] == "DELETED" else pods | {pod["uid"]}
        return pods
