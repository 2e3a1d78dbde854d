import { cpSync } from 'node:fs'
import { join } from 'node:path'
import test from 'ava'
import { scratch } from '../support/backups.ts'
import { child } from '../support/child.ts'

test("a member serves the live page and operators after its release's files are removed", async (t) => {
  const release = scratch(t)
  for (const part of ['package.json', 'dist', 'native'])
    cpSync(new URL(`../../${part}`, import.meta.url), join(release, part), { recursive: true })
  const { stdout, stderr } = await child(
    `
    import { rmSync } from 'node:fs'
    import { createRequire } from 'node:module'
    const release = process.argv[1]
    const hearsay = createRequire(release + '/app.js')('hearsay')
    const a = await hearsay.Cluster.start()
    const b = await hearsay.Cluster.start({ seeds: [a.self.address] })
    await b.lock('invoice')
    const { url } = await a.listen({ port: 0 })
    rmSync(release + '/dist', { recursive: true })
    const locks = await (await fetch(url + '/v1/locks')).text()
    console.log((await fetch(url)).status, locks.includes('"invoice"'))
    await Promise.all([a.stop(), b.stop()])`,
    { arguments: [release] },
  )
  t.is(stdout, '200 true\n', stderr)
})
