import type { Command } from './command.js'

/** The groups of commands, in the order in which the help lists them. `load` imports a group's commands. */
export const COMMAND_GROUPS: readonly (readonly [title: string, load: () => Promise<readonly Command[]>])[] =
  [
    ['See how it works', async () => (await import('./playground.js')).playgroundCommands],
    ['Run a member', async () => (await import('./agent.js')).agentCommands],
    ['Inspect the cluster', async () => (await import('./inspect.js')).inspectCommands],
    ['Find the cause of an incident', async () => (await import('./diagnose.js')).diagnoseCommands],
    ['Shared state', async () => (await import('./state.js')).stateCommands],
    ['Namespaces and counters', async () => (await import('./exposed.js')).exposedCommands],
    ['Export and import', async () => (await import('./transfer.js')).transferCommands],
    ['Backup', async () => (await import('./backup.js')).backupCommands],
    ['Messages and ownership', async () => (await import('./messages.js')).messageCommands],
    ['Locks', async () => (await import('./lock.js')).lockCommands],
    ['Control the cluster', async () => (await import('./control.js')).controlCommands],
    ['Encryption keys', async () => (await import('./keys.js')).keyCommands],
    ['This machine', async () => (await import('./doctor.js')).machineCommands],
    ['Try settings', async () => (await import('./simulation.js')).simulationCommands],
  ]
