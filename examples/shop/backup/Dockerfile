FROM restic/restic:0.18.0 AS restic

FROM postgres:17
COPY --from=restic /usr/bin/restic /bin/
COPY --from=restic /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY dump restore /bin/
