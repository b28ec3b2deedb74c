# Runs on the host of a new foreman: site, architecture, pool, whether it has a replica and the project of its standby come as arguments.
# Standard input has SITE/ROLE=TOKEN in each line, an empty line, and the program.
set -eu
site=$1 machine=$2 pool=$3 replica=$4 standby=$5
say() { echo "$*"; }
fail() { echo "$*" >&2; exit 1; }
[ "$(uname -s)" = Linux ] || fail "this host has no Linux"
[ "$(uname -m)" = "$machine" ] || fail "this host is a $(uname -m), and the program is for $machine: install Muster there, and use muster join"
# It takes these lines and leaves the rest.
tokens=
while IFS= read -r token && [ -n "$token" ]; do tokens="$tokens $token"; done
bin=$HOME/.local/bin
mkdir -p "$bin"
cat > "$bin/muster.new"
chmod 755 "$bin/muster.new"
# Whether services that exist have to start again.
changed=
if cmp -s "$bin/muster.new" "$bin/muster"; then
  rm "$bin/muster.new"
else
  mv "$bin/muster.new" "$bin/muster"
  changed=yes
  say "installed $("$bin/muster" version) in $bin"
fi
# Not as a word of a command, which others could see.
for token in $tokens; do
  joined=$(printf '%s\n' "${token#*=}" | "$bin/muster" join --token-file - --unless-joined "${token%%=*}")
  [ -z "$joined" ] || { changed=yes; printf '%s\n' "$joined" | head -n 1; }
done
# Starts a daemon: the name of its service without "muster-", then its command. A service that exists keeps its options.
keep() {
  name=$1
  shift
  listed=$("$bin/muster" service list | grep "^muster-$name ") || true
  case $changed$listed in
    "muster-$name "*" runs as process "*) return ;;
    *" runs as process "* | *" does not run "*) "$bin/muster" service restart "muster-$name"; return ;;
  esac
  if said=$("$bin/muster" service install "$@" 2>&1); then return; fi
  case $said in *"neither systemd"*) ;; *) fail "$said" ;; esac
  state=${MUSTER_STATE:-${XDG_STATE_HOME:-$HOME/.local/state}/muster}
  mkdir -p "$state"
  setsid "$bin/muster" "$@" >> "$state/$name.log" 2>&1 < /dev/null &
  say "started the $1; neither systemd nor cron keeps it running here, so start it again after a reboot"
}
keep "foreman-$site" foreman --site "$site"
[ -z "$replica" ] || keep catalog catalog start --site "$site"
[ -z "$standby" ] || keep "master-$standby" master --project "$standby" --standby
if [ "$pool" = auto ]; then
  pool=none
  for known in slurm:sbatch pbs:pbsnodes sge:qsub condor:condor_submit; do
    if command -v "${known#*:}" > /dev/null 2>&1; then pool=${known%:*}; break; fi
  done
  [ "$pool" != none ] || say "found no batch system: start workers there with muster worker, or muster pool add"
fi
if [ "$pool" = none ] || "$bin/muster" pool show "$pool" --site "$site" > /dev/null 2>&1; then
  :
else
  tries=0
  until added=$("$bin/muster" pool add "$pool" --site "$site" 2>&1); do
    tries=$((tries + 1))
    [ "$tries" -lt 10 ] || fail "$added"
    sleep 1
  done
  say "added a pool for $pool"
fi
