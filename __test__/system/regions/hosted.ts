// Members that run in child processes, several in each, and that offer the calls of `region.process.ts`.
import { bundle } from '../../support/bundle.ts'
import { ask, MemberProcess } from '../../support/member-process.mjs'
import type { Calls } from './region.process.ts'

type Result<N extends keyof Calls> = Awaited<ReturnType<Calls[N]>>

/** Members are assigned to the processes in turn. */
export class HostedMembers {
  /** The indexes of all members. */
  readonly members: number[] = []
  protected readonly processes: MemberProcess[] = []

  /** Starts one process for each launcher: the words before its command line. */
  protected async spawn(launchers: string[][]): Promise<void> {
    const script = await bundle(new URL('./region.process.ts', import.meta.url))
    for (const [i, launcher] of launchers.entries())
      this.processes.push(
        new MemberProcess(`process ${i}`, [...launcher, process.execPath, '--expose-gc', script]),
      )
    await ask(this.processes, 'loaded')
  }

  protected processOf(member: number): MemberProcess {
    return this.processes[member % this.processes.length] as MemberProcess
  }

  /** Makes a call on one member. */
  on<N extends keyof Calls>(member: number, name: N, ...args: Parameters<Calls[N]>): Promise<Result<N>> {
    return this.processOf(member).call('use', member, name, args)
  }

  /** Makes the same call on all members concurrently. */
  all<N extends keyof Calls>(name: N, ...args: Parameters<Calls[N]>): Promise<Result<N>[]> {
    return Promise.all(this.members.map((member) => this.on(member, name, ...args)))
  }

  async stop(): Promise<void> {
    await Promise.all(this.processes.map((child) => child.kill()))
  }
}
