# The image of the module postgres-ha: PostgreSQL with pgvector, Patroni, etcd, pgBackRest and the exporter, all from Debian.
FROM debian:trixie-slim

ENV PATH=/usr/lib/postgresql/17/bin:$PATH LANG=C.UTF-8

# The files on the volumes belong to this user, so its number must be the same in every build.
RUN groupadd --system --gid 999 postgres \
 && useradd --system --uid 999 --gid 999 --home-dir /var/lib/postgresql --shell /bin/bash postgres

# The packages would create a database and a private key, which everybody with the image would share.
RUN mkdir -p /etc/postgresql-common/createcluster.d \
 && echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.d/none.conf \
 && apt-get update \
 && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
      ca-certificates curl etcd-client etcd-server openssl patroni pgbackrest postgresql-17 \
      postgresql-17-pgvector postgresql-client-17 prometheus-postgres-exporter python3-etcd zstd \
 && rm -rf /var/lib/apt/lists/* /etc/ssl/private/ssl-cert-snakeoil.key /etc/ssl/certs/ssl-cert-snakeoil.pem

COPY scripts /scripts
RUN chmod -R a=rX /scripts && bash /scripts/trust-extensions.sh /

USER postgres
