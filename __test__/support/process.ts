// Earlier names of `MemberProcess` and `answer`, for the specs in `integrations/`.
import type { ExecutionContext } from 'ava'
import { MemberProcess } from './member-process.mjs'

export { answer as serve } from './calls.mjs'

export type Process = MemberProcess & { end: MemberProcess['kill'] }

export const Process = {
  async start(t: ExecutionContext, script: URL, env?: NodeJS.ProcessEnv): Promise<Process> {
    const member = await MemberProcess.forTest(t, script, env)
    return Object.assign(member, { end: member.kill })
  },
}
