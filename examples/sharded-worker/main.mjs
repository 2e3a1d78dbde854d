// Workers share 100 feeds, also after one has ended and one was killed. Run it: node examples/sharded-worker/main.mjs
import { start, until } from '../processes.mjs'

const file = new URL('worker.mjs', import.meta.url)
const shares = (workers) => Promise.all(workers.map(async ({ url }) => (await fetch(url)).json()))
/** Has each feed one worker, and each worker an equal share? */
const isShared = (lists) =>
  lists.every((list) => Math.abs(list.length - 100 / lists.length) < 1) &&
  lists.flat().length === 100 &&
  new Set(lists.flat()).size === 100

async function report(what, workers) {
  const lists = await until(() => shares(workers), isShared)
  const sizes = lists.map((list) => list.length).sort((a, b) => a - b)
  console.log(`${what}: each of 100 feeds has one worker, in shares of ${sizes.join(', ')}`)
}

const first = await start(file)
const [second, third, fourth] = [
  await start(file, first.seed),
  await start(file, first.seed),
  await start(file, first.seed),
]
await report('started', [first, second, third, fourth])
await first.stop()
await report('one has ended', [second, third, fourth])
await second.kill()
await report('one was killed', [third, fourth])
for (const worker of [third, fourth]) await worker.kill()
