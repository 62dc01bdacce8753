# shellcheck shell=sh
# The functions with which the helper container changes another container's network namespace.
# containerrules.py appends the calls, and the helper runs the result with `sh -e`.
# Rules are collected first. `commit` then replaces the former ones in one transaction.

REPLY_TABLE=15353 # A routing table, and the mark of the UDP flows whose replies use it.
TO_PORT='meta l4proto { 6, 17 } th dport'
batch='add table ip swarmd'
uses_loopback=''
uses_forwarding=''

# chain NAME [DEFINITION]: begins an empty chain.
chain() {
  batch="$batch
    add chain ip swarmd $1 ${2:+"{ $2; }"}
    flush chain ip swarmd $1"
}

# rule CHAIN TEXT
rule() {
  batch="$batch
    add rule ip swarmd $1 $2"
}

begin() {
  chain ask 'type nat hook output priority -101'
  chain back 'type nat hook prerouting priority -101'
  chain local 'type nat hook input priority 99'
  chain source 'type nat hook postrouting priority 99'
  rule source "ct status dnat $TO_PORT 53 masquerade"
  # With route_localnet, neighbours could otherwise reach the container's loopback addresses.
  chain guard 'type filter hook prerouting priority -300'
  rule guard 'meta iiftype != loopback ip daddr 127.0.0.0/8 drop'
  rule guard 'meta iiftype != loopback ip saddr 127.0.0.0/8 drop'
}

commit() {
  if [ "$uses_forwarding" ] && [ "$(cat /proc/sys/net/ipv4/ip_forward)" = 0 ]; then
    chain forward 'type filter hook forward priority 0; policy drop'
    rule forward 'ct status dnat accept'
  fi
  nft "$batch"
  if [ "$uses_loopback" ]; then echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet; fi
  if [ "$uses_forwarding" ]; then echo 1 >/proc/sys/net/ipv4/ip_forward; fi
}

# Names

# redirect SERVER GATEWAY: sends the queries for SERVER to swarmd's resolver.
redirect() {
  rule ask "ip daddr $1 $TO_PORT 53 dnat to $2"
  uses_loopback=1
}

# fall_back GATEWAY SERVER: sends the queries for GATEWAY to SERVER, while GATEWAY is no neighbour.
fall_back() {
  rule ask "ip daddr $1 rt ip nexthop != $1 $TO_PORT 53 dnat to $2"
}

# own_server ROUTER PORT SERVER: lets the resolver reach a server on the container's loopback.
# The query arrives from loopback too, because such a server may allow no other client.
own_server() {
  rule back "ip saddr $1 $TO_PORT $2 dnat to $3:53"
  rule local "ct status dnat ip saddr $1 ip daddr $3 snat to 127.0.0.1"
  uses_loopback=1
}

# intercept GATEWAY ROUTER PORT...: puts the resolver in front of the servers in resolv.conf.
# The resolver sends the queries that it cannot answer back, to one PORT for each server.
intercept() {
  gateway=$1 router=$2
  shift 2
  for server in $(nameservers | head -n $#); do
    redirect "$server" "$gateway"
    for protocol in udp tcp; do
      port=53
      if [ "$server" = 127.0.0.11 ]; then port=$(embedded_port $protocol); else uses_forwarding=1; fi
      rule back "ip saddr $router $protocol dport $1 dnat to $server:$port"
    done
    shift
  done
}

# The container can write this file, so only its start is read, and only digits and dots are taken.
nameservers() {
  head -c 16384 /etc/resolv.conf | sed -nE 's/^\s*nameserver\s+([0-9.]+)(\s.*)?$/\1/p'
}

# embedded_port PROTOCOL: prints the random port on which Docker's 127.0.0.11 really listens.
embedded_port() {
  while read -r _ address peer _; do
    case $address-$peer in 0B00007F:*-00000000:0000 | 7F00000B:*-00000000:0000)
      echo $((0x${address#*:}))
      return
      ;;
    esac
  done <"/proc/net/$1"
  echo 53
}

# Routes

# add_route SUBNET GATEWAY
add_route() {
  ip route replace "$1" via "$2"
}

# route_replies ADDRESS SUBNET GATEWAY: what ADDRESS sends beyond SUBNET leaves through GATEWAY.
route_replies() {
  ip route replace throw "$2" table $REPLY_TABLE
  ip route replace default via "$3" table $REPLY_TABLE
  while ip rule delete table $REPLY_TABLE 2>/dev/null; do :; done
  ip rule add from "$1" table $REPLY_TABLE
}

# route_udp_replies ADDRESS SUBNETS PORTS INTERFACE...: likewise for clients outside of SUBNETS.
# A UDP server usually lets the route choose the source of its reply. So a client's datagram is
# delivered to the address that the route will choose, where it also arrives with Docker Engine.
# SUBNETS and PORTS are separated by commas. An INTERFACE is SUBNET=ADDRESS.
route_udp_replies() {
  default_route=$(ip route get 192.0.2.1 || echo "none src $1")
  default_source=${default_route#* src }
  chain clients
  rule back "ip saddr != { $2 } ip daddr $1 udp dport { $3 } goto clients"
  shift 3
  for interface; do
    rule clients "ip saddr ${interface%=*} ct mark set $REPLY_TABLE dnat to ${interface#*=}"
  done
  rule clients "ct mark set $REPLY_TABLE dnat to ${default_source%% *}"
  chain replies 'type route hook output priority -150'
  rule replies "ct mark $REPLY_TABLE meta mark set $REPLY_TABLE"
  ip rule add fwmark $REPLY_TABLE table $REPLY_TABLE
  echo 2 >/proc/sys/net/ipv4/conf/all/rp_filter
}

# delete_early_flows ADDRESS: flows that began before `route_udp_replies` would stay untranslated.
delete_early_flows() {
  conntrack -D -p udp --orig-dst "$1" --reply-src "$1" >/dev/null 2>&1 || true # if there are none
}

# Flows that former rules have translated may lead to an address that the container has lost.
delete_translated_flows() {
  conntrack -D -p udp --mark $REPLY_TABLE >/dev/null 2>&1 || true
}
