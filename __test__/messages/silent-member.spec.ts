import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import type { MemberEvent } from '../../ts/addon/packed.js'
import { HearsayError } from '../../ts/common/errors.js'
import type { Member } from '../../ts/index.js'
import { LoadBalancer, type SendRequest } from '../../ts/messages/balancer.js'
import { seeded } from '../support/seeded.js'

const member = (name: string): Member => ({
  id: name,
  name,
  generation: 1,
  incarnation: 0,
  address: '127.0.0.1:1',
  tags: {},
  liveness: 'alive',
  zone: null,
})

test('a member that lets requests run out of time is passed over, and gets some again when it answers', async (t) => {
  const members = ['a', 'b', 'c'].map(member)
  const groups = new LoadBalancer({ name: 'a', members: () => members, load: () => 0, random: seeded(1) })
  let isBlocked = true
  const ask: SendRequest = async (name, timeoutMs) => {
    if (name !== 'c' || !isBlocked) return name
    await sleep(timeoutMs)
    throw new HearsayError('ERR_HEARSAY_TIMEOUT', 'no answer', { mayHaveRun: true })
  }
  const request = (): Promise<unknown> =>
    groups.request({ tags: {} }, 'work', { timeoutMs: 20 }, ask).catch(() => 'late')
  const answers: unknown[] = []
  for (let n = 0; n < 500; n++) answers.push(await request())
  const late = answers.filter((answer) => answer === 'late').length
  t.true(late > 0 && late <= 10, `${late} of 500 were sent to the blocked member`)
  t.true(answers.filter((answer) => answer === 'a').length > 100)

  isBlocked = false
  while ((await request()) !== 'c') await sleep(1)
  const after = await Promise.all(Array.from({ length: 300 }, request))
  t.true(after.filter((answer) => answer === 'c').length > 50)

  // If nobody answers, all are asked all the same.
  members.splice(0, 2)
  groups.handleMemberEvent({ type: 'memberLeft' } as MemberEvent)
  isBlocked = true
  t.deepEqual([await request(), await request()], ['late', 'late'])
})
