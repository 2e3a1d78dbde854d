import { expectMalformed } from '../../common/malformed.js'
import type { MessageRouter } from '../../messages/router.js'
import { OPERATOR_TOPIC } from '../../messages/topic.js'
import type { OperatedCluster } from '../operated.js'

/**
 * Registers the handlers that answer the command line and the live web page on this member: status reports,
 * lock lists and key changes. Their code is loaded on first use. `failed` receives errors that cannot be sent
 * in an answer.
 */
export function serveOperators(
  cluster: OperatedCluster,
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
