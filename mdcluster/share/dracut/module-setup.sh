#!/bin/bash
# dracut module: keep early auto-assembly away from the cluster's members.

depends() {
    echo udev-rules
}

install() {
    local rule
    for rule in /lib/udev/rules.d/63-mdcluster.rules /etc/udev/rules.d/63-mdcluster.rules; do
        if [ -f "$dracutsysrootdir$rule" ]; then
            inst_simple "$rule"
        fi
    done
    inst_binary /usr/bin/od # the rule reads superblocks with it
}
