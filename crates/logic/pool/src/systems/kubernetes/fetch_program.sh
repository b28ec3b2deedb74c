# The init container's script. Arguments: the executable's SHA-256, whether wget may use a proxy, and
# the URLs to try. `states.rs` explains the exit statuses.
trap 'exit 143' TERM
hash=$1 proxy=$2
shift 2
fetch() {
  # Skip a silent address quickly. `wget -T` crashes in some builds of BusyBox.
  for url do
    timeout 4 wget -q -Y "$proxy" --spider "$url" && timeout 600 wget -q -Y "$proxy" -O muster "$url" && return
  done 2> errors
  return 1
}
# The foreman may be restarting.
deadline=$(($(date +%s) + 12))
until fetch "$@"; do
  [ "$(date +%s)" -lt $deadline ] || { echo "$*: $(sort -u errors)"; exit 81; }
  sleep 2
done
echo "$hash  muster" | sha256sum -c - > /dev/null 2>&1 || { echo "$url"; exit 82; }
# These bytes of an ELF file name its CPU architecture.
machine() { od -An -tx1 -j18 -N2 "$1"; }
[ "$(machine muster)" = "$(machine /bin/sh)" ] || { echo "the node has $(uname -m)"; exit 83; }
chmod 755 muster && ln -sf /muster-secret/script script
