// The types of the parts of member-process.mjs that TypeScript files use.
import type { ChildProcess, SpawnOptions } from 'node:child_process'
import type { ExecutionContext } from 'ava'

export function nodeCommand(script: URL, ...nodeArguments: string[]): string[]

export class MemberProcess {
  readonly name: string
  readonly child: ChildProcess
  readonly exited: Promise<number | null>
  constructor(name: string, command: string[], env?: NodeJS.ProcessEnv, options?: SpawnOptions)
  static forTest(
    t: ExecutionContext,
    script: URL,
    env?: NodeJS.ProcessEnv,
    wrapper?: string[],
  ): Promise<MemberProcess>
  call<T>(name: string, ...args: unknown[]): Promise<T>
  kill(signal?: NodeJS.Signals): Promise<[code: number | null, signal: NodeJS.Signals | null]>
}

export function ask<T>(members: readonly MemberProcess[], name: string, ...args: unknown[]): Promise<T[]>
