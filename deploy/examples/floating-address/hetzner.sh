#!/bin/sh
# Assigns a floating IP of Hetzner Cloud. skep calls it as: hetzner.sh ADDRESS NODE GENERATION
# It needs hcloud and jq, and a token in /etc/skep/hcloud-token. Each node's host name is the name of its server.
set -eu
address=$1
node=$2
HCLOUD_TOKEN=$(cat /etc/skep/hcloud-token)
export HCLOUD_TOKEN

server=$(hcloud server describe "$node" -o json | jq -e .id)
# For IPv6, Hetzner lists a /64, such as 2001:db8:1:2::/64.
floating=$(hcloud floating-ip list -o json |
  jq -e --arg address "$address" '.[] | .ip as $ip | select($ip == $address or ($ip | endswith("::/64")) and ($address | startswith($ip | rtrimstr(":/64"))))')

# skep repeats the call every minute.
[ "$(echo "$floating" | jq .server)" = "$server" ] || hcloud floating-ip assign "$(echo "$floating" | jq .id)" "$server"
