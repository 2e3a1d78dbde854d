// @ts-check
// The ava configuration of the tiers. It compiles the sources once, because the TypeScript loader would do that again for each test file.
import config from '../../ava.config.mjs'
import { compileTests } from '../build/compile-tests.mjs'
import { compiledPath } from '../build/tiers.mjs'
import { recordingConfig } from './ava-results.mjs'

await compileTests()

export default {
  ...config,
  ...recordingConfig(),
  files: config.files.map(compiledPath),
  extensions: ['js'],
  nodeArguments: [],
}
