import { expectMalformed } from '../../common/malformed.js'
import { OPERATOR_TOPIC, type Topics } from '../../messages/router.js'
import type { Operated } from '../operated.js'

/**
 * Answers the requests of operators. The code for it is loaded at the first one. `failed` is called with errors that no answer can carry.
 */
export function serveOperators(cluster: Operated, topics: Topics, failed: (error: unknown) => void): void {
  expectMalformed(cluster)
  const load = () => import('./serve.js')
  topics.respond(OPERATOR_TOPIC, async (asked) => (await load()).answer(cluster, asked))
  topics.subscribe(OPERATOR_TOPIC, (sent) => {
    load()
      .then(({ receive }) => receive(cluster, sent), failed)
      .catch(failed)
  })
}
