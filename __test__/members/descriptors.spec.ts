import test from 'ava'
import { child } from '../support/child.js'

const isUnix = process.platform !== 'win32'

;(isUnix ? test : test.skip)(
  'without free file descriptors the system is named, not the address',
  async (t) => {
    const { code, stdout, stderr } = await child(
      `import { closeSync, openSync } from 'node:fs'
    const member = await Cluster.start({ logger: {} })
    // What is loaded only now needs files of its own.
    await (await member.listen({ port: 0 })).close()
    const files = []
    for (;;) {
      try {
        files.push(openSync('/dev/null'))
      } catch {
        break
      }
    }
    const codes = new Set()
    const attempt = (call) => call.then((started) => started.close?.() ?? started.stop(), (error) => codes.add(error.code))
    await attempt(member.listen({ port: 0 }))
    for (let free = 1; free <= 12; free++) {
      await attempt(Cluster.start({ logger: {}, cluster: 'other' }))
      closeSync(files.pop())
    }
    for (const file of files) closeSync(file)
    console.log([...codes].join())
    await member.stop()`,
      { filesMax: 256 },
    )
    t.is(stderr, '')
    t.is(stdout.trim(), 'ERR_HEARSAY_SYSTEM')
    t.is(code, 0)
  },
)
