// A client subscribes on one server and hears a comment made on another. Run it: node examples/graphql-yoga/main.mjs
import { start } from '../processes.mjs'

const file = new URL('server.mjs', import.meta.url)
const first = await start(file)
const second = await start(file, first.seed)

const ask = (server, query, accept = 'application/json') =>
  fetch(`${server.url}/graphql`, {
    method: 'POST',
    headers: { 'content-type': 'application/json', accept },
    body: JSON.stringify({ query }),
  })

// Keep the response, because Node.js cancels the unread body of one that is garbage collected.
const response = await ask(first, 'subscription { commented(post: 7) }', 'text/event-stream')
await ask(second, 'mutation { comment(post: 7, text: "well said") }')
for await (const part of response.body.pipeThrough(new TextDecoderStream())) {
  const [data] = /{.*}/.exec(part) ?? []
  if (data === undefined) continue
  console.log('a client of the first server hears', data)
  break
}
await first.kill()
await second.kill()
