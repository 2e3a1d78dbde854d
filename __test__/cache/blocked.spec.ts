import test, { type ExecutionContext } from 'ava'
import { type Host, World } from '../simulation/cache-model.ts'

const KEYS = Array.from({ length: 30 }, (_, i) => `k${i}`)

/** Starts three members in virtual time. `within` returns the outcome of a call after so long, or 'pending'. */
async function start(t: ExecutionContext) {
  const world = new World(1)
  const database = { version: 1, loads: 0 }
  const join = (): Host =>
    world.join({ ttlMs: 600_000 }, async () => {
      database.loads++
      return database.version
    })
  const [a, b, blocked] = [join(), join(), join()]
  t.teardown(() => {
    for (const host of world.hosts) host.cache.close()
  })
  const within = async <T>(ms: number, call: Promise<T>): Promise<T | 'pending'> => {
    let outcome: T | 'pending' = 'pending'
    void call.then((value) => {
      outcome = value
    })
    await world.run(ms)
    return outcome
  }
  const readAll = (host: Host) => within(500, Promise.all(KEYS.map((key) => host.cache.get(key))))
  await world.run(2_000)
  for (const host of world.hosts) await readAll(host)
  /** Changes the database, and has `blocked` delete these keys during a partition. */
  const deleteApart = async (keys: string[]): Promise<void> => {
    blocked.side = 1
    for (const host of [a, b]) {
      host.loses(blocked, 'memberDied')
      blocked.loses(host, 'memberDied')
    }
    database.version = 2
    await within(100, blocked.cache.delete(keys))
    blocked.side = 0
  }
  return { world, database, join, a, b, blocked, within, readAll, deleteApart }
}

test.serial(
  'deletes and reads skip a member that reports a block, and it serves no old value later',
  async (t) => {
    const { world, database, a, b, blocked, within, readAll } = await start(t)
    blocked.block(6_000)
    await world.run(3_500)
    database.version = 2
    t.is(await within(300, a.cache.delete(KEYS)), undefined)
    t.deepEqual(await readAll(b), Array(KEYS.length).fill(2))
    await world.run(2_000)
    t.deepEqual(await readAll(blocked), Array(KEYS.length).fill(2))
  },
)

test.serial('a skipped member that resumes does not clear the caches of the others', async (t) => {
  const { world, database, a, b, blocked, within, readAll } = await start(t)
  blocked.block(8_000)
  t.is(await within(7_000, a.cache.delete('other')), undefined)
  await world.run(5_000)
  const { loads } = database
  for (const host of [a, b]) await readAll(host)
  t.is(database.loads, loads)
})

test.serial('a report that outlives its block does not cause a member to be skipped', async (t) => {
  const { world, database, a, blocked, within, readAll } = await start(t)
  blocked.withdrawalLoss = 1
  blocked.block(3_500)
  await world.run(4_000)
  await readAll(blocked)
  database.version = 2
  await within(500, a.cache.delete(KEYS))
  t.deepEqual(await readAll(blocked), Array(KEYS.length).fill(2))
})

test.serial('a member that opens the cache does not trust a report that it already holds', async (t) => {
  const { world, database, join, blocked, within, readAll } = await start(t)
  blocked.block(3_500)
  await world.run(5_000)
  // The fourth member uses no reports.
  const [, late] = [join(), join()]
  late.delayTo = () => 20
  late.blocks.receive(blocked.name, { id: blocked.member.id, episode: 1, forMs: 9_000, uses: () => true })
  await world.run(500)
  await readAll(blocked)
  database.version = 2
  await within(300, late.cache.delete(KEYS))
  t.deepEqual(await readAll(blocked), Array(KEYS.length).fill(2))
})

test.serial('a reported block resets the cache, even if timers kept running', async (t) => {
  const { world, blocked } = await start(t)
  blocked.blocks.recordOwnBlock(1_900)
  await world.run(500)
  t.true(blocked.cache.metrics().entries > 0)
  const { entries } = blocked.cache.metrics()
  blocked.blocks.recordOwnBlock(2_000)
  await world.run(500)
  t.true(blocked.cache.metrics().entries < entries)
})

test.serial(
  'a value that was sent to a blocked member is rejected if it arrives after the reset',
  async (t) => {
    const { world, a, b, blocked, within } = await start(t)
    blocked.block(4_000)
    // Only the writes are delayed, as behind a backlog in their stream.
    a.delayTo = (other) => (other === blocked ? 6_000 : 0)
    for (const key of KEYS) void a.cache.set(key, 'old')
    await world.run(50)
    a.delayTo = () => 0
    await world.run(3_300)
    t.is(await within(300, b.cache.delete(KEYS)), undefined)
    await world.run(4_000)
    t.deepEqual(
      await within(500, Promise.all(KEYS.map((key) => blocked.cache.get(key)))),
      Array(KEYS.length).fill(1),
    )
  },
)

test.serial('a member that reports no blocks is probed and then skipped', async (t) => {
  const { world, database, a, blocked, within, readAll } = await start(t)
  blocked.reportsBlocks = false
  blocked.block(8_000)
  database.version = 2
  t.is(await within(6_000, a.cache.delete(KEYS)), undefined)
  await world.run(2_500)
  t.deepEqual(await readAll(blocked), Array(KEYS.length).fill(2))
})

test.serial('a delete keeps waiting for a slow member that answers the probe', async (t) => {
  const { a, blocked: slow, within } = await start(t)
  const backlog = Promise.withResolvers<void>()
  // The handshake after its reset would also show that it runs.
  a.intercept = async () => ({ is: 'done' })
  slow.intercept = async (request, answer) => {
    if (request.ask === 'drop') await backlog.promise
    return answer(request)
  }
  const deleted = a.cache.delete(KEYS)
  t.is(await within(7_000, deleted), 'pending')
  backlog.resolve()
  t.is(await within(500, deleted), undefined)
})

for (const sign of ['sends a request', 'reconnects']) {
  test.serial(`a member that was mistaken for blocked receives deletes once it ${sign}`, async (t) => {
    const { a, blocked: away, within, readAll } = await start(t)
    // Only the reset command gets through, as when a partition starts just after it.
    a.intercept = async () => ({ is: 'done' })
    away.intercept = () => new Promise(() => {})
    t.is(await within(6_000, a.cache.delete('missed')), undefined)
    const deleted = new Set<string>()
    a.intercept = undefined
    away.intercept = (request, answer) => {
      if (request.ask === 'drop') for (const key of request.drop.keys) deleted.add(key)
      return answer(request)
    }
    if (sign === 'reconnects') {
      away.side = 1
      a.loses(away, 'memberDied')
      away.side = 0
      a.findsAgain(away)
    } else await readAll(away)
    t.is(await within(500, a.cache.delete('later')), undefined)
    t.deepEqual([...deleted], ['later'])
  })
}

test.serial('a delete stops waiting for a peer that crashed before it was listed as a member', async (t) => {
  const { world, join, a, within } = await start(t)
  a.sees = () => {}
  const unlisted = join()
  await world.run(500)
  unlisted.crash()
  const deleted = a.cache.delete(KEYS)
  t.is(await within(500, deleted), 'pending')
  t.is(await within(3_000, deleted), undefined)
})

test.serial('a delete removes a copy from an owner that crashed before it answered', async (t) => {
  const { world, database, a, b, blocked: owner, within } = await start(t)
  let ownedKey = ''
  owner.intercept = (request, answer) => {
    if (request.ask === 'get') ownedKey = request.key
    return answer(request)
  }
  await within(500, Promise.all(KEYS.map((key) => b.cache.get(`new ${key}`))))
  owner.intercept = (request, answer) => (request.ask === 'drop' ? new Promise(() => {}) : answer(request))
  database.version = 2
  const deleted = a.cache.delete(ownedKey)
  await world.run(200)
  t.is(await within(200, b.cache.get(ownedKey)), 1)
  owner.crash()
  t.is(await within(1_000, deleted), undefined)
  t.is(await within(500, b.cache.get(ownedKey)), 2)
})

for (const [what, leaves] of [
  ['handed over by a live member', false],
  ['handed over by a leaving member', true],
] as const) {
  test.serial(`a late value that was ${what} without an episode does not undo a delete`, async (t) => {
    const { world, database, join, a, blocked, within, readAll } = await start(t)
    const sender = join()
    blocked.intercept = (request, answer) =>
      answer(request.ask === 'take' ? { ...request, episode: undefined } : request)
    await world.run(2_000)
    blocked.block(4_000)
    sender.delayTo = (other) => (other === blocked ? 6_000 : 0)
    void (leaves ? sender.leave() : sender.cache.handOver(2_000))
    await world.run(50)
    sender.delayTo = () => 0
    await world.run(3_300)
    database.version = 2
    t.is(await within(4_000, a.cache.delete(KEYS)), undefined)
    t.deepEqual(await readAll(blocked), Array(KEYS.length).fill(2))
  })
}

test.serial('a delete that waits for a blocked member finishes after the cache has closed', async (t) => {
  const { world, a, blocked, within } = await start(t)
  blocked.block(600_000)
  const deleted = a.cache.delete(KEYS)
  await world.run(1_900)
  a.cache.close()
  t.is(await within(10_000, deleted), undefined)
})

for (const backlogMs of [0, 1_500, 5_000]) {
  test.serial(
    `the others keep their values if a paused member returns with a backlog of ${backlogMs} ms`,
    async (t) => {
      const { world, database, a, b, blocked, readAll } = await start(t)
      blocked.pause(8_000)
      if (backlogMs > 0) world.at(8_000, () => blocked.block(backlogMs))
      await world.run(16_000)
      const { loads } = database
      for (const host of [a, b]) await readAll(host)
      t.is(database.loads, loads)
    },
  )
}

for (const reports of [true, false]) {
  test.serial(
    `no old value is served if a reconnected member reports its deletes ${reports ? 'late' : 'never'}`,
    async (t) => {
      const { world, a, b, blocked, within, readAll, deleteApart } = await start(t)
      await deleteApart(KEYS.slice(0, 10))
      blocked.block(1_700)
      for (const host of [a, b]) {
        host.findsAgain(blocked)
        blocked.findsAgain(host)
      }
      t.is(await within(1_400, a.cache.get('k0')), 2)
      if (!reports) blocked.crash()
      await world.run(5_000)
      t.deepEqual(
        await readAll(a),
        KEYS.map((_, i) => (i < 10 || !reports ? 2 : 1)),
      )
    },
  )
}

test.serial('hidden values are dropped if a peer may still be reporting', async (t) => {
  const { world, a, b, blocked, readAll, deleteApart } = await start(t)
  await deleteApart(KEYS)
  blocked.intercept = async (request, answer) =>
    request.ask === 'missed' ? { is: 'neverLost', isComplete: false } : answer(request)
  blocked.block(1_200)
  for (const host of [a, b]) host.findsAgain(blocked)
  await world.run(1_500)
  t.deepEqual(await readAll(a), Array(KEYS.length).fill(2))
})

for (const reason of ['rejected', 'hidden']) {
  test.serial(`a new owner still fetches values that were ${reason} during the handover`, async (t) => {
    const { world, database, join, a, b, blocked, within, readAll } = await start(t)
    const report = Promise.withResolvers<void>()
    if (reason === 'hidden') {
      blocked.intercept = async (request, answer) => {
        if (request.ask === 'missed') await report.promise
        return answer(request)
      }
      blocked.side = 1
      for (const host of [a, b]) host.loses(blocked, 'memberDied')
      blocked.side = 0
      for (const host of [a, b]) host.findsAgain(blocked)
      await world.run(1_100)
    }
    const joined = join()
    if (reason === 'rejected')
      joined.intercept = async (request, answer) =>
        request.ask === 'take' ? { is: 'again' } : answer(request)
    await world.run(500)
    report.resolve()
    await world.run(5_000)
    await within(500, Promise.all(KEYS.map((key) => joined.cache.get(`new ${key}`))))
    database.version = 2
    t.deepEqual(await readAll(joined), Array(KEYS.length).fill(1))
  })
}
