# EC2 announces the end of a spot instance two minutes before. SIGTERM lets the tasks save their work.
# The link-local address is asked only where cloud-init runs this script.
case $0 in /var/lib/cloud/*) metadata=http://169.254.169.254 ;; *) metadata= ;; esac
metadata=${AWS_EC2_METADATA_SERVICE_ENDPOINT:-$metadata}
ask_metadata() {
  if command -v curl > /dev/null 2>&1; then
    curl --fail --silent --noproxy '*' --max-time 2 --request "$1" --header "$2" "${metadata%/}/latest/$3"
  else
    wget --quiet --no-proxy --tries=1 --timeout=2 --output-document=- --method="$1" --header="$2" "${metadata%/}/latest/$3"
  fi
}
if [ -n "$metadata" ]; then
  (
    while :; do
      sleep 5
      session=$(ask_metadata PUT 'X-aws-ec2-metadata-token-ttl-seconds: 60' api/token)
      notice=$(ask_metadata GET "X-aws-ec2-metadata-token:${session:+ $session}" meta-data/spot/instance-action)
      case $notice in *'"action"'*) break ;; esac
    done
    echo "muster: EC2 interrupts this spot instance: $notice" >&2
    kill -TERM "$(cat worker.pid)"
  ) < /dev/null &
  notice_watcher=$!
fi
