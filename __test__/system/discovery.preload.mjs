// Preloaded into the programs of discovery.spec.ts, so that they run unchanged.
import { subscribe } from 'node:diagnostics_channel'
import { appendFileSync } from 'node:fs'

// Each call of `fetch` adds its origin to this file before it is sent.
subscribe('undici:request:create', ({ request }) =>
  appendFileSync(process.env.ATTEMPTS_FILE, `${request.origin}\n`),
)

subscribe('undici:request:error', ({ request, error }) =>
  process.send({ failure: `${request.origin}: ${error.code} ${error.message}` }),
)

// The block ends after a while, so that the process can notice a killed parent.
process.on('SIGUSR2', () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 120_000))
process.on('disconnect', () => process.exit())
// The channel must not keep a server alive that has shut down.
process.channel.unref()
