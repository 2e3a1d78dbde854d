name: stand-in for actions/setup-node
description: The machine has its Node.js
inputs:
  node-version: { description: ignored, required: false }
  cache: { description: ignored, required: false }
  package-manager-cache: { description: ignored, required: false }
runs:
  using: composite
  steps:
    - run: node --version
      shell: sh
