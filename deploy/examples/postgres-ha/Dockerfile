# Debian's release fixes PostgreSQL's major version. Another one cannot read the data.
FROM debian:12-slim
# A fixed ID, so that a later build still owns the data.
RUN useradd --uid 999 --user-group --home-dir /var/lib/postgresql postgres
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        curl etcd-client etcd-server haproxy patroni postgresql-15 python3-etcd \
    && pg_dropcluster 15 main \
    && rm -rf /var/lib/apt/lists/* \
    && install -d -o postgres -g postgres -m 700 /data
USER postgres
