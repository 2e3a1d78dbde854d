import test from 'ava'
import { PendingRequests } from '../../ts/integrations/socket-io/answers.js'

test('a request ends when the last server has answered or gone', (t) => {
  const requests = new PendingRequests()
  const ends: unknown[] = []
  requests.request('1', ['a', 'b', 'c'], 600_000, (error, answers) => ends.push([error, answers]))
  requests.addResponses('1', 'a', [1, 2])
  requests.addResponses('1', 'b', [3])
  requests.addResponses('1', 'a', [4], true)
  requests.addResponses('1', 'a', ['again'], true)
  requests.addResponses('1', 'unknown', ['other'], true)
  requests.removeServer('b')
  t.deepEqual(ends, [])
  requests.addResponses('1', 'c', [], true)
  t.deepEqual(ends, [[null, [1, 2, 3, 4]]])
  t.is(requests.size, 0)
})

test('a request that is not answered ends with an error and what there is', async (t) => {
  const requests = new PendingRequests()
  const [error, answers] = await new Promise<[Error | null, unknown[]]>((resolve) => {
    requests.request('1', ['a', 'b'], 1, (...end) => resolve(end))
    requests.addResponses('1', 'a', [1], true)
  })
  t.is(error?.message, 'timeout reached: only 1 responses received out of 2')
  t.deepEqual(answers, [1])
})

/** Acknowledgements of one broadcast to the servers `a` and `b`. */
function broadcast(single: boolean): {
  open: PendingRequests
  received: unknown[]
  own: (answer: unknown) => void
} {
  const open = new PendingRequests()
  const received: unknown[] = []
  const hear = (given: unknown): number => received.push(given)
  const asked = { onResponse: hear, onSettled: hear, single }
  return { open, received, own: open.open('1', ['a', 'b'], 600_000, asked) }
}

test('clients of a server that dies are left out of a broadcast', (t) => {
  const { open, received, own } = broadcast(false)
  own('own')
  open.expect('1', 'a', 2)
  open.addResponses('1', 'a', ['first'])
  t.deepEqual(received, ['own', 'first'])
  open.removeServer('a')
  open.addResponses('1', 'a', ['late'])
  t.deepEqual(received, ['own', 'first', 1])
  open.addResponses('1', 'b', ['b'])
  open.expect('1', 'b', 1)
  t.deepEqual(received, ['own', 'first', 1, 'b', 1])
  t.is(open.size, 0)
})

test('a single client whose server dies has not acknowledged', (t) => {
  const lost = broadcast(true)
  lost.open.expect('1', 'a', 1)
  lost.open.expect('1', 'b', 0)
  lost.open.removeServer('a')
  t.deepEqual(lost.received, [0])

  const { open, received } = broadcast(true)
  open.removeServer('a')
  open.expect('1', 'b', 1)
  open.addResponses('1', 'b', ['yes'])
  t.deepEqual(received, ['yes', 0, 1])
  t.is(open.size, 0)
})
