#!/bin/sh
# Assigns a reserved IP of DigitalOcean. skep calls it as: digitalocean.sh ADDRESS NODE GENERATION
# It needs doctl, and a token in /etc/skep/digitalocean-token. Each node's host name is the name of its Droplet.
set -eu
address=$1
node=$2
DIGITALOCEAN_ACCESS_TOKEN=$(cat /etc/skep/digitalocean-token)
export DIGITALOCEAN_ACCESS_TOKEN

droplet=$(doctl compute droplet get "$node" --format ID --no-header)
holder() {
  doctl compute reserved-ip get "$address" --format DropletID --no-header
}

# skep repeats the call every minute.
[ "$(holder)" != "$droplet" ] || exit 0
doctl compute reserved-ip-action assign "$address" "$droplet"
# The assignment takes a moment, and skep reboots the old node once this script has succeeded.
until [ "$(holder)" = "$droplet" ]; do sleep 2; done
