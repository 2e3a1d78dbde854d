import { expectMalformed } from '../../common/malformed.ts'
import type { MessageRouter } from '../../messages/router.ts'
import { INSPECT_TOPIC, OPERATOR_TOPIC } from '../../messages/topic.ts'
import type { OperatedCluster } from '../operated.ts'

/**
 * Registers the handlers that answer the command line and the live web page on this member: status reports,
 * lock lists, traffic, slow calls and key changes. `failed` receives errors that cannot be sent in an answer.
 */
export function serveOperators(
  cluster: OperatedCluster,
  router: MessageRouter,
  failed: (error: unknown) => void,
): void {
  expectMalformed(cluster)
  // Load the code now, because a deployment can remove its file while this process runs.
  const loading = import('./serve.ts')
  loading.catch(failed)
  for (const topic of [OPERATOR_TOPIC, INSPECT_TOPIC])
    router.respond(topic, async (request, { from }) => (await loading).answer(cluster, request, from))
  router.subscribe(OPERATOR_TOPIC, (sent) => {
    loading.then(({ receive }) => receive(cluster, sent)).catch(failed)
  })
}
