// `npm run demo`: five members as five processes on loopback; --json prints one object per step and nothing else.
import { parseArgs } from 'node:util'
import { setupDev } from '../build/setup.mjs'
import { buildMember } from './build.mjs'

const { values } = parseArgs({ options: { json: { type: 'boolean', default: false } } })

try {
  // The members inherit the environment, and with it the addon of `npm test`.
  Object.assign(process.env, await setupDev(buildMember))
} catch (error) {
  process.stderr.write(`hearsay: ${error.message}\n`)
  process.exit(1)
}

const { runDemo } = await import('./steps.mjs')
const { createScreen } = await import('./screen.mjs')
const ok = await runDemo(createScreen({ json: values.json }))
process.exitCode = ok ? 0 : 1
