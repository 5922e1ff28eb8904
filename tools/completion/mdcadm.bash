# bash completion of mdcadm; made from tools/cli/table.py by `make generated`.
_mdcadm() {
  local cur="${COMP_WORDS[COMP_CWORD]}" prev="${COMP_WORDS[COMP_CWORD-1]}" words=""
  if [ "$prev" = "=" ]; then prev="${COMP_WORDS[COMP_CWORD-2]}"; fi
  if [ "$cur" = "=" ]; then cur=""; fi
  case "$prev" in
    --level) words="raid1 raid10" ;;
    --layout) words="n2" ;;
    --action) words="check repair idle" ;;
    --same-disk) words="turns parallel" ;;
    --metadata) words="1.2" ;;
    --consistency-policy) words="bitmap" ;;
    --bitmap) words="internal clustered none" ;;
    --backup-file|--config|--program|--pid-file|--socket) COMPREPLY=($(compgen -f -- "$cur")); return ;;
    --transfer|--fence-ack|--fence-drill|--continue-without|--admit|--drain|--undrain|--clear-failures|--remove-node) words="$(_mdcadm_names nodes)" ;;
    *)
      case "$cur" in
        -*) words="--create --assemble --manage --grow --misc --monitor --detail --examine --examine-bitmap --examine-badblocks --query --wait --wait-clean --cluster --mdstat --why --what-if --events --watch --history --kinds --wait-ready --timeout --doctor --fix --report --test-fencing --check-timing --stop --local --all-nodes --run --readonly --readwrite --action --zero-superblock --reload --shutdown --adopt --import-clone --release --forget --exclusive --shared --activate --migrate --migrate-guest --run-after-wait --deactivate --split --rejoin --resolve-fork --keep --pause --resume --serve --listen --tls-creds --scheduled-check --older-than --duration --transfer --fence-ack --fence-drill --test-storage --pull-cables --sync-speed --sync-budget --total-speed --max-syncs --same-disk --trust --listed-only --continue-without --init-quorum-disk --admit --failover --mount --mount-options --drop-mount --unit --guest --libvirt --address --interface --candidates --with-array --reboot --no-reboot --failover-move --owner-only --cold --failover-suspend --failover-resume --failover-stop --failover-remove --drain --undrain --clear-failures --setup --add-node --remove-node --witness --sites --fence-agent --short-timings --yes --fail --remove --add --add-spare --re-add --replace --with --write-mostly --protected-cache --volatile-cache --nofailfast --level --raid-devices --spare-devices --chunk --layout --size --data-offset --assume-clean --bitmap --bitmap-chunk --consistency-policy --nodes --home-cluster --backup-file --invalid-backup --freeze-reshape --metadata --name --uuid --scan --config --daemonise --force --update --no-degraded --auto --symlinks --test --mail --program --increment --delay --oneshot --pid-file --syslog --everywhere --retry-on-error --no-sharing --brief --export --no-devices --prefer --homehost --offroot --json --accept-risk --dry-run --verbose --quiet --socket --help --help-options --version" ;;
        *) COMPREPLY=($(compgen -W "$(_mdcadm_names arrays)" -- "$cur") $(compgen -f -- "$cur"))
           case " ${COMP_WORDS[*]} " in
             *" --failover-move "*) _mdcadm_add guests; _mdcadm_add nodes ;;
             *" --failover-stop "*|*" --failover-resume "*) _mdcadm_add guests ;;
           esac
           return ;;
      esac ;;
  esac
  COMPREPLY=($(compgen -W "$words" -- "$cur"))
}
# A guest may have any name, so it must not pass through compgen, which expands its words.
_mdcadm_add() {
  local name
  while IFS= read -r name; do
    name=${name//'\"'/'"'}
    printf -v name %b "$name"
    if [[ $name == "$cur"* ]]; then COMPREPLY+=("$name"); fi
  done < <(_mdcadm_names "$1")
}
# Names of the cluster's arrays, nodes or guests; nothing where no daemon answers.
_mdcadm_names() {
  case "$1" in
    arrays) mdcadm --detail --scan --json 2>/dev/null |
      sed -n 's|^      "name": "\(.*\)",$|/dev/md/\1|p' ;;
    nodes) mdcadm --cluster --json 2>/dev/null | sed -n 's/^      "name": "\(.*\)",$/\1/p' ;;
    guests) mdcadm --cluster --json 2>/dev/null |
      sed -n '/^      "guests": \[$/,/^      \]/s/^          "name": "\(.*\)",$/\1/p' ;;
  esac
}
complete -o filenames -F _mdcadm mdcadm
