// @ts-check
// The ava configuration of the tiers. It compiles the sources once, because the TypeScript loader would do that again for each test file.
import config from '../../ava.config.mjs'
import { compileModules } from '../build/compile-modules.mjs'
import { COMPILED, compiledPath } from '../build/tiers.mjs'
import { recordingConfig } from './ava-results.mjs'

await compileModules(['ts', '__test__'], COMPILED)

export default {
  ...config,
  ...recordingConfig(),
  files: config.files.map(compiledPath),
  extensions: ['js'],
  nodeArguments: [],
}
