#!/usr/bin/env bash
# Behind Debian's HAProxy and nginx, as gRPC proxies with their default buffers, bursts of large puts
# finish in time, their events arrive and the client keeps its lease. etcd's grpc-proxy serves
# through killed leaders. etcd must pass first.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24860}
source tests/suites/lib.sh
PATH=$PATH:/usr/sbin
need haproxy nginx
peers etcd
need go
(cd tests/go && go build -o "$WORK/uploads" ./uploads)

CLIENT_PORT=$CLIENT_PORT bash tests/suites/proxies/grpc-proxy.sh

declare -A PORT_OF=([haproxy]=$((CLIENT_PORT + 2)) [nginx]=$((CLIENT_PORT + 3)))

cat >"$WORK/haproxy.cfg" <<CONFIG
global
    maxconn 400
listen etcd
    mode http
    timeout connect 5s
    timeout client 1m
    timeout server 1m
    bind 127.0.0.1:${PORT_OF[haproxy]} proto h2
    server member 127.0.0.1:$CLIENT_PORT proto h2
CONFIG
cat >"$WORK/nginx.conf" <<CONFIG
daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {}
http {
    access_log off;
    $(printf '%s_temp_path temp; ' client_body proxy fastcgi uwsgi scgi)
    client_max_body_size 0;
    server {
        listen 127.0.0.1:${PORT_OF[nginx]} http2;
        location / { grpc_pass 127.0.0.1:$CLIENT_PORT; }
    }
}
CONFIG
haproxy -db -f "$WORK/haproxy.cfg" &
nginx -p "$WORK" -c nginx.conf &

check() { # check NAME [FLAG...]
    local proxy url
    start_server "$@"
    for proxy in haproxy nginx; do
        echo "-- $1 behind $proxy"
        url=http://127.0.0.1:${PORT_OF[$proxy]}
        wait_for 15 "$proxy" "$ETCDCTL" --endpoints="$url" get key
        "$WORK/uploads" "$url" || fail "$1 behind $proxy"
    done
    kill_server
}

BIN=$PEERS_DIR/bin/etcd check etcd
check ringbolt
check relayed --shards=2 --home-connections=0 --dedicated-home-shard
