# Two ways to the same image. `built` compiles from source; `prebuilt` takes binaries from docker/bin, for machines
# whose engine reaches no registry. It comes first: the classic builder builds every stage up to its target.
# Debian 12 has Python 3.11, on which the tests run. Stored bundles use the Python of the image.
ARG RUST_IMAGE=rust:1.100-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

# With Python for apps, and nft for experiments with the network.
FROM ${RUNTIME_IMAGE} AS runtime
ARG PACKAGES="nftables python3 python3-venv ca-certificates"
RUN dpkg -s $PACKAGES > /dev/null 2>&1 \
 || { apt-get update && apt-get install -y --no-install-recommends $PACKAGES && rm -rf /var/lib/apt/lists/*; }

FROM runtime AS prebuilt
COPY docker/bin/ /usr/local/bin/
COPY examples/deployment-files/crawler/ /examples/crawler/
ENV CRAWLER_DIR=/examples/crawler
ENTRYPOINT ["rekindle"]

FROM ${RUST_IMAGE} AS build
RUN apt-get update && apt-get install -y --no-install-recommends clang libclang-dev && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN CARGO_PROFILE_DEV_OPT_LEVEL=1 cargo build --locked --bin rekindle --bin rekindle-crawler \
 && mkdir /out && cp target/debug/rekindle target/debug/rekindle-crawler /out/

FROM runtime AS built
COPY --from=build /out/ /usr/local/bin/
COPY examples/deployment-files/crawler/ /examples/crawler/
ENV CRAWLER_DIR=/examples/crawler
ENTRYPOINT ["rekindle"]
