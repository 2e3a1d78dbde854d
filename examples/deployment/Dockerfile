FROM node:26-slim
WORKDIR /app
# An application of yours has a package.json and a lock file here, and `npm ci`.
# <install>
# hearsay is not on npm yet: put the packed file here. It needs a binary for this image, which a build on
# macOS or Windows lacks: see docs/production/toolchains.md#building-for-a-container.
COPY hearsay-0.4.0.tgz ./
RUN npm install --no-audit --no-fund express@5 ./hearsay-0.4.0.tgz
# </install>
# Fails the build, rather than the deployment, if the binary does not load in this image.
RUN node -e "new (require('hearsay').MerkleTree)()"
COPY server.mjs ./
# The user `node`, as a number, so that Kubernetes can verify `runAsNonRoot`.
USER 1000:1000
EXPOSE 8080 7946/tcp 7946/udp 7947
# Node.js itself is process 1, so that SIGTERM reaches it.
CMD ["node", "server.mjs"]
