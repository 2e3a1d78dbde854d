# Builds the Linux binary on any host: see docs/production/toolchains.md#building-for-a-container.
FROM rust:1.100-slim-bookworm AS rust

FROM node:26-bookworm AS build
ENV CARGO_HOME=/usr/local/cargo RUSTUP_HOME=/usr/local/rustup PATH=/usr/local/cargo/bin:$PATH
COPY --from=rust /usr/local/cargo /usr/local/cargo
COPY --from=rust /usr/local/rustup /usr/local/rustup
WORKDIR /hearsay
COPY . .
RUN npm run setup

FROM scratch
COPY --from=build /hearsay/native/*.node /
