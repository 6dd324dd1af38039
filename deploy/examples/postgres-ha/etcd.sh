#!/bin/sh
# Starts a member of etcd. If its volume is new and the others run, it first takes the place of the lost member.
set -eu

client_url=http://$ETCD_NAME:2379
peer_url=http://$ETCD_NAME:2380
state=new

member() {
  etcdctl --endpoints etcd:2379 --command-timeout 2s member "$@"
}

if [ ! -d /data/member ] && members=$(member list 2>/dev/null); then
  state=existing

  # Only a member that has run before has a client URL.
  lost=$(echo "$members" | grep -F "$client_url" | cut -d, -f1)
  if [ -n "$lost" ]; then
    member remove "$lost"
  fi
  until member list | grep -qF "$peer_url"; do
    member add "$ETCD_NAME" --peer-urls "$peer_url" || sleep 1
  done
fi

# With --pre-vote, a member that was cut off returns without an election.
exec etcd --data-dir /data --enable-v2 --pre-vote \
  --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls "$client_url" \
  --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls "$peer_url" \
  --initial-cluster-state "$state" \
  --initial-cluster etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380
