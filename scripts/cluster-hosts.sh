# Part of cluster.sh: a host for each node, as a network namespace with a Docker Engine of its own.
# This machine gets one interface into their network, and no rule; they have no route out.
space=swarmd$port net=10.213.$((port % 250))
image=swarmd-example

lacks() { # prints what keeps the nodes from running containers
  [ "$(id -u)" = 0 ] || printf ' root'
  for pair in dockerd:docker.io docker:docker.io ip:iproute2 nft:nftables conntrack:conntrack \
    iptables:iptables busybox:busybox-static nsenter:util-linux; do
    PATH=$PATH:/usr/sbin:/sbin command -v "${pair%:*}" >/dev/null ||
      printf ' %s (apt install %s)' "${pair%:*}" "${pair#*:}"
  done
  [ "$(id -u)" != 0 ] || unshare --net --mount true 2>/dev/null || printf ' namespaces'
}

address() { case $1 in m*) echo "$net.1${1#m}" ;; *) echo "$net.2${1#w}" ;; esac; }

plug() { # PORT INTERFACE [netns NAME]: a cable from the switch to a new interface
  cable=$1; shift
  ip link add "$@" type veth peer name "$cable" netns "$space"
  ip -n "$space" link set "$cable" master switch up
}

make_hosts() {
  if [ ! -e "/run/netns/$space" ]; then
    ip netns add "$space"
    ip -n "$space" link add switch up type bridge
    plug outside "$space"
    ip address add "$net.1/24" dev "$space"
    ip link set "$space" up
  fi
  for node in $managers $workers; do
    [ ! -e "/run/netns/$space-$node" ] || continue
    ip netns add "$space-$node"
    plug "$node" eth0 netns "$space-$node"
    printf 'address add %s/24 dev eth0\nlink set eth0 up\nlink set lo up\n' "$(address "$node")" |
      ip -n "$space-$node" -batch -
  done
}

# The words that run a program on a node's host. Its mounts end with it.
on() { echo "nsenter --net=/run/netns/$space-$1 unshare --mount --propagation slave"; }

docker_of() { node=$1; shift; docker -H "unix://$run/$node/docker.sock" "$@"; }

engine_answers() { docker_of "$1" version >/dev/null 2>&1; }

start_engine() { # NODE: apart from this machine's own engine, its containerd and its settings
  engine_answers "$1" && return
  echo '{}' >"$run/$1/daemon.json"
  rm -f "$run/$1/docker.pid"
  nohup $(on "$1") sh -ec '
    for own in /run/docker /run/containerd; do mkdir -p $own; mount -t tmpfs none $own; done
    exec dockerd --config-file "$1/daemon.json" --data-root "$1/docker" \
      --pidfile "$1/docker.pid" -H "unix://$1/docker.sock"' - "$run/$1" \
    >>"$run/$1/docker.log" 2>&1 </dev/null &
}

import_image() { # NODE: this machine's busybox, with its libraries if it has any
  docker_of "$1" image inspect $image >/dev/null 2>&1 && return
  box=$(command -v busybox)
  tar -chP "$box" $(ldd "$box" 2>/dev/null | grep -o '/[^ ]*') |
    docker_of "$1" import --change "ENTRYPOINT [\"$box\"]" - $image >/dev/null
}

example_answers() { timeout 2 busybox wget -qO- "$1" >/dev/null 2>&1; }

deploy_example() {
  if ! ctl m1 service inspect hello >/dev/null 2>&1; then
    ctl m1 network inspect example >/dev/null 2>&1 ||
      ctl m1 network create --driver overlay --attachable example >/dev/null
    ctl m1 service create --detach --no-resolve-image --name hello --replicas 3 -p 8080:80 \
      --network example --stop-grace-period 1s --env 'WHO={{.Task.Slot}} on {{.Node.Hostname}}' \
      $image sh -c 'mkdir /site; echo "Hello from task $WHO" >/site/index.html
        exec httpd -f -h /site' >/dev/null
  fi
  url=http://$(address m1):8080/
  wait_for "the example at $url" 90 example_answers "$url"
  echo "The service hello answers at $url and at port 8080 of every other node."
}

stop_ui() {
  pid=$(cat "$run/ui.pid" 2>/dev/null) || return 0
  if grep -qsF "$run/m1/swarmd.sock" "/proc/$pid/cmdline"; then kill "$pid"; fi
  rm "$run/ui.pid"
}

start_ui() { # anew each time, since its address works once
  stop_ui
  : >"$run/ui.log"
  PYTHONUNBUFFERED=1 nohup "$bin/swarmctl" -H "unix://$run/m1/swarmd.sock" ui --no-open \
    >>"$run/ui.log" 2>&1 </dev/null &
  echo $! >"$run/ui.pid"
  wait_for "the web UI" 30 grep -q http "$run/ui.log"
  echo "The web UI is at $(grep -o 'http[^ ]*' "$run/ui.log") (works once; run this again for another)."
}

remove_hosts() {
  stop_ui
  pids=
  for node in $managers $workers; do # engines stop their containers first
    pid=$(cat "$run/$node/docker.pid" 2>/dev/null) || continue
    if grep -qsF "$run/$node/docker.pid" "/proc/$pid/cmdline"; then
      kill "$pid"
      pids="$pids $pid"
    fi
  done
  for pid in $pids; do wait_for "engine $pid ends" 60 gone "$pid"; done
  for node in $managers $workers; do
    [ -e "/run/netns/$space-$node" ] || continue
    ip netns pids "$space-$node" | xargs -r kill -9 2>/dev/null || true # the network service
    ip netns delete "$space-$node"
  done
  if [ -e "/run/netns/$space" ]; then
    ip link delete "$space" 2>/dev/null || true
    ip netns delete "$space"
  fi
}
