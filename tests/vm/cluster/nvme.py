"""Scripts that export disks over NVMe/TCP and connect to them."""

NQN = "nqn.2026-01.test.lab"
EXPORT = f"""
modprobe -a configfs nvmet nvmet-tcp
mount -t configfs none /sys/kernel/config
cd /sys/kernel/config/nvmet
mkdir ports/1
echo ipv4 >ports/1/addr_adrfam
echo tcp >ports/1/addr_trtype
echo $0 >ports/1/addr_traddr
echo 4420 >ports/1/addr_trsvcid
for disk; do
    box=$PWD/subsystems/{NQN}:$disk
    mkdir -p $box/namespaces/1
    echo 1 >$box/attr_allow_any_host
    printf /dev/mapper/$disk >$box/namespaces/1/device_path
    echo 1 >$box/namespaces/1/resv_enable
    echo 1 >$box/namespaces/1/enable
    ln -s $box ports/1/subsystems/
done
"""
CONNECT = f"""
modprobe -a nvme-tcp raid1
host=hostnqn={NQN}:$LAB_GUEST,hostid=00000000-0000-4000-8000-00000000000${{LAB_GUEST#node}}
target=transport=tcp,traddr=$0,trsvcid=4420,reconnect_delay=2
for disk; do
    echo $target,nqn={NQN}:$disk,$host >/dev/nvme-fabrics
    box=$(dirname $(grep -l :$disk /sys/class/nvme-subsystem/*/subsysnqn))
    until name=$(basename $box/nvme*n1) && test -b /dev/$name; do sleep 0.3; done
    echo write through >/sys/block/$name/queue/write_cache  # The target always reports a cache.
    ln -s /dev/$name /dev/mapper/$disk
done
"""
