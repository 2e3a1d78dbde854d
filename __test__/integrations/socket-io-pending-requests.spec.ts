import test from 'ava'
import { PendingRequests } from '../../ts/integrations/socket-io/answers.ts'

test('request() completes when every server has responded or been removed', (t) => {
  const requests = new PendingRequests()
  const results: unknown[] = []
  requests.request('1', ['a', 'b', 'c'], 600_000, (error, answers) => results.push([error, answers]))
  requests.addResponses('1', 'a', [1, 2])
  requests.addResponses('1', 'b', [3])
  requests.addResponses('1', 'a', [4], true)
  requests.addResponses('1', 'a', ['again'], true)
  requests.addResponses('1', 'unknown', ['other'], true)
  requests.removeServer('b')
  t.deepEqual(results, [])
  requests.addResponses('1', 'c', [], true)
  t.deepEqual(results, [[null, [1, 2, 3, 4]]])
  t.is(requests.size, 0)
})

test('request() reports a timeout together with the responses received so far', async (t) => {
  const requests = new PendingRequests()
  const [error, answers] = await new Promise<[Error | null, unknown[]]>((resolve) => {
    requests.request('1', ['a', 'b'], 1, (...end) => resolve(end))
    requests.addResponses('1', 'a', [1], true)
  })
  t.is(error?.message, 'timeout reached: only 1 responses received out of 2')
  t.deepEqual(answers, [1])
})

/** Opens a broadcast that waits for acknowledgements from the servers `a` and `b`. */
function broadcast(single: boolean): { open: PendingRequests; received: unknown[] } {
  const open = new PendingRequests()
  const received: unknown[] = []
  const record = (given: unknown): number => received.push(given)
  const handlers = { onResponse: record, onSettled: record, single }
  open.open('1', ['a', 'b'], 600_000, handlers)
  return { open, received }
}

test('a broadcast stops waiting for the clients of a server that dies', (t) => {
  const { open, received } = broadcast(false)
  open.expect('1', 'a', 2)
  open.addResponses('1', 'a', ['first'])
  t.deepEqual(received, ['first'])
  open.removeServer('a')
  open.addResponses('1', 'a', ['late'])
  t.deepEqual(received, ['first', 1])
  open.addResponses('1', 'b', ['b'])
  open.expect('1', 'b', 1)
  t.deepEqual(received, ['first', 1, 'b', 1])
  t.is(open.size, 0)
})

test('a broadcast to a single client stays pending if its server dies', (t) => {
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
