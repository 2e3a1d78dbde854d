import { listing } from '../listing.mjs'
import { nitroScenario } from '../nitro.mjs'

const base = nitroScenario('nuxt', listing('integrations/unstorage.md', 'defineNitroPlugin'), {
  command: 'node_modules/nuxt/bin/nuxt.mjs',
  prerendered: '/',
})

export default {
  ...base,
  checks:
    'a build with a prerendered page starts no member, and a server is one member, also after hot reloads',
  packages: ['nuxt@4.8.0'],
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
const { data } = await useFetch('/banner')
</script>
<template><p>{{ data }}</p></template>`,
  },
}
