import type { Command } from './command.ts'

/** The groups of commands, in the order in which the help lists them. `load` imports a group's commands. */
export const COMMAND_GROUPS: readonly (readonly [title: string, load: () => Promise<readonly Command[]>])[] =
  [
    ['See how it works', async () => (await import('./playground.ts')).playgroundCommands],
    ['Run a member', async () => (await import('./agent.ts')).agentCommands],
    ['Inspect the cluster', async () => (await import('./inspect.ts')).inspectCommands],
    ['Find the cause of an incident', async () => (await import('./diagnose.ts')).diagnoseCommands],
    ['Shared state', async () => (await import('./state.ts')).stateCommands],
    ['Namespaces and counters', async () => (await import('./exposed.ts')).exposedCommands],
    ['Export and import', async () => (await import('./transfer.ts')).transferCommands],
    ['Backup', async () => (await import('./backup.ts')).backupCommands],
    ['Messages and ownership', async () => (await import('./messages.ts')).messageCommands],
    ['Locks', async () => (await import('./lock.ts')).lockCommands],
    ['Control the cluster', async () => (await import('./control.ts')).controlCommands],
    ['Encryption keys', async () => (await import('./keys.ts')).keyCommands],
    ['This machine', async () => (await import('./doctor.ts')).machineCommands],
    ['Try settings', async () => (await import('./simulation.ts')).simulationCommands],
  ]
