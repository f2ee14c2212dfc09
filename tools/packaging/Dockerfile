# The release image, for nodes, agents and the CLI. `dist.sh` builds it, with the wheels of Rekindle, its dependencies and uv in wheels/.
# Debian 12 has Python 3.11, on which the tests run. Stored bundles use the Python of the image.
ARG BASE=debian:bookworm-slim

FROM ${BASE} AS python
RUN dpkg -s python3-venv ca-certificates > /dev/null 2>&1 \
 || { apt-get update && apt-get install -y --no-install-recommends python3 python3-venv ca-certificates && rm -rf /var/lib/apt/lists/*; }

FROM python AS install
COPY wheels /wheels
RUN python3 -m venv /opt/rekindle && /opt/rekindle/bin/pip install --no-index --no-cache-dir /wheels/*.whl

FROM python
ARG VERSION
LABEL org.opencontainers.image.title=Rekindle org.opencontainers.image.version=${VERSION} org.opencontainers.image.licenses=Apache-2.0
COPY --from=install /opt/rekindle /opt/rekindle
RUN useradd --uid 10001 --user-group --create-home rekindle && install -d -o rekindle -g rekindle /data /blobs /work
ENV PATH=/opt/rekindle/bin:$PATH
# A number, so that Kubernetes can verify `runAsNonRoot`.
USER 10001:10001
WORKDIR /work
ENTRYPOINT ["rekindle"]
CMD ["--help"]
