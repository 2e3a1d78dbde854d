name: stand-in for actions/upload-artifact
description: Copies files to the folder of the rehearsal
inputs:
  name: { description: the artifact, required: true }
  path: { description: 'its files, as a pattern of the shell', required: true }
  if-no-files-found: { description: ignored, required: false }
  overwrite: { description: ignored, required: false }
  retention-days: { description: ignored, required: false }
runs:
  using: composite
  steps:
    - env:
        INTO: ${{ inputs.name }}
        FILES: ${{ inputs.path }}
      # The pattern is expanded by the shell.
      run: mkdir -p "$REHEARSAL_ARTIFACTS/$INTO" && cp -r $FILES "$REHEARSAL_ARTIFACTS/$INTO/"
      shell: sh
