# Runs on the host of a new foreman: site, architecture and pool come as arguments, the token and the program by standard input.
set -eu
site=$1 machine=$2 pool=$3
say() { echo "$*"; }
fail() { echo "$*" >&2; exit 1; }
[ "$(uname -s)" = Linux ] || fail "this host has no Linux"
[ "$(uname -m)" = "$machine" ] || fail "this host is a $(uname -m), and the program is for $machine: install Muster there, and use muster join"
# It takes one line and leaves the rest.
IFS= read -r token
bin=$HOME/.local/bin
mkdir -p "$bin"
cat > "$bin/muster.new"
chmod 755 "$bin/muster.new"
mv "$bin/muster.new" "$bin/muster"
say "installed $("$bin/muster" version) in $bin"
# Not as a word of a command, which others could see.
printf '%s\n' "$token" | "$bin/muster" join --token-file -
if "$bin/muster" service install foreman --site "$site" 2> /dev/null; then
  :
else
  state=${MUSTER_STATE:-${XDG_STATE_HOME:-$HOME/.local/state}/muster}
  mkdir -p "$state"
  setsid "$bin/muster" foreman --site "$site" > "$state/foreman-$site.log" 2>&1 < /dev/null &
  say "started the foreman; neither systemd nor cron keeps it running here, so start it again after a reboot"
fi
if [ "$pool" = auto ]; then
  pool=none
  for known in slurm:sbatch pbs:pbsnodes sge:qsub condor:condor_submit; do
    if command -v "${known#*:}" > /dev/null 2>&1; then pool=${known%:*}; break; fi
  done
fi
if [ "$pool" = none ]; then
  say "found no batch system: start workers there with muster worker, or muster pool add"
else
  tries=0
  until added=$("$bin/muster" pool add "$pool" --site "$site" 2>&1); do
    tries=$((tries + 1))
    [ "$tries" -lt 10 ] || fail "$added"
    sleep 1
  done
  say "added a pool for $pool"
fi
