import '../support/virtual-time.ts'
import test from 'ava'
import { LoadBalancer } from '../../ts/messages/balancer.ts'
import { seeds } from '../support/seeded.ts'
import { history } from './group-model.ts'

const { first: FROM, count: SEEDS } = seeds(30)

for (const changes of [false, true]) {
  test.serial(
    `requests wait in order while all are full${changes ? ', and members come and go' : ''}`,
    async (t) => {
      t.timeout(SEEDS * 200 + 60_000)
      let refused = 0
      for (let seed = FROM; seed < FROM + SEEDS; seed++) {
        const verdict = await history(seed, { changes })
        t.deepEqual(verdict.wrong, [], `seed ${seed}`)
        refused += verdict.refused
      }
      t.true(refused >= SEEDS - 1, `${refused} refusals`)
    },
  )
}

test.serial('a refused request must keep its place', async (t) => {
  const { request } = LoadBalancer.prototype
  t.teardown(() => Object.assign(LoadBalancer.prototype, { request }))
  // After its first refusal a request goes to the end of the line, as a new call does.
  LoadBalancer.prototype.request = function (this: LoadBalancer, who, topic, options, send) {
    const once: typeof send = (...to) => send(...to).catch(() => Promise.reject(new Error('refused')))
    return request
      .call(this, who, topic, options, once)
      .catch(() => request.call(this, who, topic, options, send))
  }
  const wrong: string[] = []
  for (let seed = 1; seed <= 5; seed++) wrong.push(...(await history(seed, {})).wrong)
  t.regex(wrong.join(), /was sent while \d+ waited/)
})
