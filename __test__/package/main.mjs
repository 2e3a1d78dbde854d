// `npm run test:package -- NAME`: tests of the packed library. The first lines of each program list its arguments.
import { dispatch } from '../support/programs.mjs'

await dispatch('test:package', import.meta.url, {
  packed: ['./packed.mjs', 'installs it from a registry on loopback and runs it'],
  matrix: ['./matrix.mjs', 'runs it on every supported version of Node.js'],
  runtimes: ['./runtimes/main.ts', 'runs a smoke test on Node.js, Bun and Deno, and reloads it under PM2'],
  toolchains: ['./toolchains/main.mjs', 'runs it in test runners, compilers and bundlers'],
  hosts: ['./hosts.mjs', 'runs the tests of each integration on the oldest and newest version of its host'],
  projects: [
    './projects.ts',
    'adds it with npm and pnpm to projects with Vitest, Next.js, NestJS and SvelteKit',
  ],
  beside: ['./beside.mjs', 'installs it with npm, pnpm and Yarn beside old and new versions of its peers'],
})
