import { MessageType } from 'socket.io-adapter'
import type { Namespace } from '../../namespace.ts'
import type { DirectSender } from './large-messages.ts'
import { type AddressedResponse, isUnsendable, type SocketDetails } from './wire.ts'

/** Topic for responses to Socket.IO requests. */
export const RESPONSES_TOPIC = 'answers'
/** Maximum number of sockets in one part of a `fetchSockets` response. */
const SOCKETS_PER_MESSAGE = 200

/**
 * Sends a response to a server of `member`. A `fetchSockets` response is sent in parts, because the sockets may not
 * fit in one message. `onStripped` is called for a socket that can be sent only without some of its fields.
 */
export async function sendResponse(
  { space, direct }: { space: Namespace; direct: DirectSender },
  member: string,
  { to, response }: AddressedResponse,
  onStripped: (error: unknown) => void,
): Promise<void> {
  if (response.type !== MessageType.FETCH_SOCKETS_RESPONSE) {
    await direct.send({ to, response } satisfies AddressedResponse, (payload) =>
      space.send(member, RESPONSES_TOPIC, payload),
    )
    return
  }
  const { sockets, requestId } = response.data
  let [sent, size] = [0, SOCKETS_PER_MESSAGE]
  do {
    const part = sockets.slice(sent, sent + size)
    const more = sent + part.length < sockets.length
    const answer: AddressedResponse = {
      to,
      response: { ...response, data: { requestId, sockets: part } },
      more,
    }
    try {
      await space.send(member, RESPONSES_TOPIC, answer)
      sent += part.length
      size = Math.min(2 * size, SOCKETS_PER_MESSAGE)
    } catch (error) {
      if (!isUnsendable(error) || part.length === 0) throw error
      size = Math.ceil(part.length / 2)
      if (part.length > 1) continue
      // One socket cannot be sent. Strip some of its fields instead of failing the whole response.
      onStripped(error)
      const smaller = shrinkSocketDetails(part[0] as SocketDetails)
      if (smaller === undefined) throw error
      sockets[sent] = smaller
    }
  } while (sent < sockets.length)
}

/**
 * Makes a socket's description smaller, so that it can be sent. Each call removes one more field, in this
 * order: `auth`, `data`, the rest of the handshake, the rooms. Returns undefined if nothing is left to
 * remove.
 */
function shrinkSocketDetails(socket: SocketDetails): SocketDetails | undefined {
  const { id, handshake, rooms, data } = socket
  const hasContent = (value: unknown): boolean => Object.keys(value ?? {}).length > 0
  if (hasContent(handshake.auth)) return { ...socket, handshake: { ...handshake, auth: {} } }
  if (hasContent(data)) return { ...socket, data: {} }
  if (hasContent(handshake)) return { id, rooms, data: {}, handshake: {} }
  return rooms.length > 1 ? { ...socket, rooms: [id] } : undefined
}
