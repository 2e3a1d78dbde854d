name: stand-in for actions/download-artifact
description: Copies files from the folder of the rehearsal
inputs:
  name: { description: the artifact, required: false }
  pattern: { description: 'artifacts, as a pattern of the shell', required: false }
  path: { description: where its files go, default: . }
  merge-multiple: { description: always so, required: false }
runs:
  using: composite
  steps:
    - env:
        FROM: ${{ inputs.name || inputs.pattern }}
        INTO: ${{ inputs.path }}
      # The pattern is expanded by the shell.
      run: mkdir -p "$INTO" && cp -r "$REHEARSAL_ARTIFACTS"/$FROM/* "$INTO/"
      shell: sh
