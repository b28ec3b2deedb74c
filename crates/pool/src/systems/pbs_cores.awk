/^Job Id:/ { is_own = $3 == job }
/^[^\t]/ { is_hosts = is_own && sub(/^ *exec_host = /, "") }
is_hosts { sub(/^\t/, ""); hosts = hosts $0 }
END {
  count = split(hosts, chunks, "+")
  for (at = 1; at <= count; at++) {
    split(chunks[at], part, "[/*]")
    if (!(part[1] in cores)) order[++nodes] = part[1]
    cores[part[1]] += part[3] == "" ? 1 : part[3]
  }
  for (at = 1; at <= nodes; at++) print cores[order[at]]
}
