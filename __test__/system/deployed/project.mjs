// Installs and builds the application of a scenario.
import { cpSync, mkdirSync, readdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { installPackages, must, ROOT } from '../../../scripts/build/tools.mjs'

/** Makes the repository's packages resolvable from all projects below `root`. */
export function linkDevDependencies(root) {
  mkdirSync(join(root, 'node_modules'))
  for (const name of readdirSync(join(ROOT, 'node_modules')).filter((one) => !one.startsWith('.')))
    symlinkSync(join(ROOT, 'node_modules', name), join(root, 'node_modules', name), 'junction')
}

export async function createProject(directory, tarball, { packages = [], files, build }) {
  // Peers come from the linked packages: a second copy of yjs or graphql would break their hosts.
  if (packages.length > 0)
    await installPackages(directory, packages, '--legacy-peer-deps', '--ignore-scripts', '--prefer-offline')
  const library = join(directory, 'node_modules/hearsay')
  mkdirSync(library, { recursive: true })
  await must(['tar', '-xzf', tarball, '--strip-components=1'], { cwd: library })
  cpSync(new URL('./agent.mjs', import.meta.url), join(directory, 'agent.mjs'))
  cpSync(join(ROOT, '__test__/support/calls.mjs'), join(directory, 'calls.mjs'))
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(directory, name)), { recursive: true })
    writeFileSync(join(directory, name), text)
  }
  if (build)
    await must([process.execPath, ...build], { cwd: directory, env: { NEXT_TELEMETRY_DISABLED: '1' } })
}

/** Compiles a TypeScript listing as a NestJS project does, with decorator metadata. */
export async function compile(source) {
  const { default: ts } = await import('typescript')
  const compilerOptions = {
    target: 'es2022',
    module: 'es2022',
    experimentalDecorators: true,
    emitDecoratorMetadata: true,
  }
  return ts.transpileModule(source, { compilerOptions }).outputText
}
