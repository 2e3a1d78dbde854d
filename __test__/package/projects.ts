// `npm run test:package -- projects [npm pnpm]`: adds the packed library to installed projects, without a flag. There it loads and
// type-checks the entry points that such a project uses, and starts a member.
// Downloads from npm. One line per case; the last is `N passed, N failed`. Needs `npm run setup` first.
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { choose, must, tally, temporary, tools } from '../../scripts/build/tools.mjs'
import { typeErrors } from './type-errors.ts'

const ADD: Record<string, string[]> = {
  npm: [...tools.npm, 'install'],
  pnpm: [...tools.npm, 'exec', '--yes', '--package', 'pnpm@12', '--', 'pnpm', 'add'],
}

const NEST = ['common', 'core', 'platform-express', 'platform-socket.io', 'websockets', 'testing']

const PROJECTS: Record<string, { packages: string[]; entries: string[] }> = {
  'vitest-3': { packages: ['vitest@3', '@types/node@26'], entries: ['testing'] },
  'vitest-5': { packages: ['vitest@5', '@types/node@26'], entries: ['testing'] },
  next: { packages: ['next@16', 'react@19', 'react-dom@19'], entries: ['next'] },
  nestjs: {
    packages: [...NEST.map((name) => `@nestjs/${name}@12`), 'rxjs@7', 'reflect-metadata@0.2'],
    entries: ['nestjs', 'nestjs-websockets', 'socket.io'],
  },
  sveltekit: {
    packages: ['@sveltejs/kit@3', '@sveltejs/vite-plugin-svelte@7', 'svelte@5', 'vite@8'],
    entries: ['cache', 'pubsub'],
  },
}

/** Throws unless these entry points load and type-check in a project, and a member starts there. */
async function useIn(cwd: string, entries: string[]): Promise<void> {
  const program = [
    ...entries.map((entry, at) => `export * as entry${at} from 'hearsay/${entry}'`),
    "import { Cluster } from 'hearsay'",
    'await (await Cluster.start()).stop()',
  ].join('\n')
  for (const name of ['run.mjs', 'check.mts']) writeFileSync(join(cwd, name), program)
  await must([process.execPath, 'run.mjs'], { cwd })
  const errors = typeErrors(cwd, ['--target', 'es2022', '--module', 'nodenext', 'check.mts'])
  if (errors.length > 0) throw new Error(errors.join('\n'))
}

const managers = choose(process.argv.slice(2).join() || undefined, Object.keys(ADD))
const { say, end } = tally()
const directory = temporary('projects')
const tarball = (await must([process.execPath, 'scripts/release/pack.mjs', directory])).trim()
for (const [manager, add] of Object.entries(ADD).filter(([name]) => managers.includes(name))) {
  for (const [name, { packages, entries }] of Object.entries(PROJECTS)) {
    const cwd = join(directory, `${manager}-${name}`)
    mkdirSync(cwd)
    writeFileSync(join(cwd, 'package.json'), '{"private":true}')
    // pnpm fails on an install script that the project has not decided on, and Vitest 3 depends on esbuild.
    writeFileSync(join(cwd, 'pnpm-workspace.yaml'), 'allowBuilds: { esbuild: false }\n')
    try {
      await must([...add, ...packages], { cwd })
      await must([...add, `../${tarball}`], { cwd })
      await useIn(cwd, entries)
      say(true, `${manager}, ${name}`)
    } catch (error) {
      say(false, `${manager}, ${name}: ${error}`)
    }
  }
}
end()
