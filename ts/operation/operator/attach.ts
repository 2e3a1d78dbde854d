import { expectMalformed } from '../../common/malformed.js'
import type { MessageRouter } from '../../messages/router.js'
import { OPERATOR_TOPIC } from '../../messages/topic.js'
import type { Operated } from '../operated.js'

/**
 * Answers the requests of operators. The code for it is loaded at the first one. `failed` is called with errors that no answer can carry.
 */
export function serveOperators(
  cluster: Operated,
  router: MessageRouter,
  failed: (error: unknown) => void,
): void {
  expectMalformed(cluster)
  const load = () => import('./serve.js')
  router.respond(OPERATOR_TOPIC, async (request) => (await load()).answer(cluster, request))
  router.subscribe(OPERATOR_TOPIC, (sent) => {
    load()
      .then(({ receive }) => receive(cluster, sent), failed)
      .catch(failed)
  })
}
