import assert from 'node:assert/strict'
import { request } from '../clients.mjs'
import { listing } from '../listing.mjs'
import { nitroScenario } from '../nitro.mjs'

const NUXT = 'node_modules/nuxt/bin/nuxt.mjs'
const base = nitroScenario('nuxt', listing('integrations/unstorage.md', 'defineNitroPlugin'))

export default {
  ...base,
  checks:
    'a build with a prerendered page starts no member, and a server is one member, also after hot reloads',
  node: 24,
  packages: ['nuxt@4.7.1'],
  // Nuxt needs its peer dependencies.
  installFlags: [],
  files: {
    ...base.files,
    'nuxt.config.ts': `export default defineNuxtConfig({
  compatibilityDate: '2026-12-01',
  telemetry: false,
  devtools: { enabled: false },
  routeRules: { '/': { prerender: true } },
})`,
    'app/app.vue': `<script setup>
const { data } = await useFetch('/api/banner')
</script>
<template><p>{{ data }}</p></template>`,
    'server/api/banner.ts': `export default defineEventHandler(async () => (await useStorage('shared').getItem('banner')) ?? 'no banner')`,
  },
  build: [NUXT, 'build'],
  async run(fleet) {
    assert.match(await request(fleet.pick().url), /no banner/)
    await base.run(fleet)
    await fleet.hotReload({
      line: (port) => [NUXT, 'dev', '--host', '127.0.0.1', '--port', port],
      ...base.reloaded,
    })
  },
}
