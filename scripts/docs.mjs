// `npm run docs`: builds the site of the manual and the API reference. With `--serve` it then serves the site on loopback.
import { relative } from 'node:path'
import { parseArgs } from 'node:util'
import { buildSite, DIST, serveSite } from '../docs/.vitepress/build.mjs'
import { install } from './build/setup.mjs'

try {
  const { serve } = parseArgs({ options: { serve: { type: 'boolean' } } }).values
  await install()
  await buildSite()
  if (serve) console.log(`The site is at ${await serveSite()}`)
  else console.log(`The site is in ${relative('.', DIST)}. To read it, run: npm run docs -- --serve`)
} catch (error) {
  console.error(`hearsay: ${error.message}`)
  process.exitCode = 1
}
