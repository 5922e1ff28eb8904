"""The units `mdcluster-wait@` and `mdcluster-serve@` under a real systemd."""

import pytest

from tests.vm.cluster import host_files
from tests.vm.cluster.harness import VmCluster
from tests.vm.lab.boot import CHECKOUT

LAB = host_files.LAB
SERVE, WAIT = "mdcluster-serve@my-data", "mdcluster-wait@my-data"
IMAGE = "--image-opts driver=nbd,host=127.0.0.1,export=my-data,open-timeout=50"
pytestmark = pytest.mark.kernel("6.12")


def test_wait_for_an_array_and_serve_it(lab):
    node, cluster = lab["node1"], VmCluster(lab)

    def run(line):
        return node.run(line, timeout_s=120).out

    def until_status(unit, text):
        run(f"until systemctl show -p StatusText {unit} | grep -q '{text}'; do sleep 1; done")

    cluster.configure(node)
    drop_in = "/run/systemd/system/mdcluster-serve@.service.d"
    run(f"mkdir -p /etc/mdcluster/serve {drop_in}")
    node.write_text(f"{drop_in}/checkout.conf", f"[Service]\nBindReadOnlyPaths={CHECKOUT}\n")
    node.write_text("/etc/mdcluster/serve/my-data.conf", "LISTEN=127.0.0.1\n")
    host_files.install(node)
    try:
        run(f"systemctl start --no-block {WAIT}")
        until_status(WAIT, "my-data")
        cluster.writer([node.name])
        run("mdcadm -CR /dev/md/my-data -l1 -n2 --exclusive --assume-clean /dev/mapper/d[12]")
        run(f"systemctl start {WAIT} && systemctl start {SERVE}")
        until_status(SERVE, "listening")
        line = f"stdbuf -oL qemu-io {IMAGE} -c 'write -P 7 0 1M' -c 'sleep 300000'"
        client = node.spawn("client", line)
        cluster.until(lambda: "wrote" in client.output(), "the client has written", 60)
        run("systemctl kill --signal=STOP mdclusterd")
        until_status(SERVE, "standby")
        until_status(SERVE, "listening")  # systemd has restarted the daemon.
        run(f"qemu-io {IMAGE} -c 'read -P 7 0 1M'")
        run(f"systemctl stop {SERVE}")
        assert run(f"systemctl show --value -p Result {SERVE}") == "success\n"
        assert cluster.detail("my-data", via=node.name).running == ()
    finally:
        print(run("journalctl -n 80 -u 'mdcluster*'"))
