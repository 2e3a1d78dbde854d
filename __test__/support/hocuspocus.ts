import { once } from 'node:events'
import { createDecoder, readVarString, readVarUint } from 'lib0/decoding'
import { createEncoder, toUint8Array, writeVarString, writeVarUint, writeVarUint8Array } from 'lib0/encoding'

const [AWARENESS, AUTH, AUTH_TOKEN] = [1, 2, 0]

/** A WebSocket client of one Hocuspocus document, which can send its cursor. */
export class Editor {
  readonly socket: WebSocket
  /** The types of the messages that have arrived. */
  readonly received: number[] = []
  readonly #document: string

  private constructor(url: string, document: string) {
    this.#document = document
    this.socket = Object.assign(new WebSocket(url), { binaryType: 'arraybuffer' })
    this.socket.addEventListener('message', ({ data }) => {
      const message = createDecoder(new Uint8Array(data))
      readVarString(message)
      this.received.push(readVarUint(message))
    })
  }

  static async open(port: number, document: string): Promise<Editor> {
    const editor = new Editor(`ws://127.0.0.1:${port}`, document)
    await once(editor.socket, 'open')
    const message = editor.#newMessage(AUTH)
    writeVarUint(message, AUTH_TOKEN)
    writeVarString(message, '')
    editor.socket.send(toUint8Array(message))
    return editor
  }

  /** Sends the cursor of the Yjs client `id`. A cursor with a higher `clock` replaces it. */
  sendCursor(id: number, clock: number): void {
    const update = createEncoder()
    for (const number of [1, id, clock]) writeVarUint(update, number)
    writeVarString(update, JSON.stringify({ clock }))
    const message = this.#newMessage(AWARENESS)
    writeVarUint8Array(message, toUint8Array(update))
    this.socket.send(toUint8Array(message))
  }

  #newMessage(type: number): ReturnType<typeof createEncoder> {
    const message = createEncoder()
    writeVarString(message, this.#document)
    writeVarUint(message, type)
    return message
  }
}
