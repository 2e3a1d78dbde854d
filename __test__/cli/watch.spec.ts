import { stripVTControlCharacters } from 'node:util'
import { createTestCluster } from '../../ts/testing.js'
import { onTerminal, startOnTerminal } from '../support/terminal.js'

onTerminal('members that are followed on a short terminal fit on it, dead ones first', async (t) => {
  await using tc = await createTestCluster(12)
  await tc.clusters[1]?.updateTags({ note: 'x'.repeat(200) })
  const { url = '' } = (await tc.clusters[0]?.listen({ port: 0 })) ?? {}
  const terminal = startOnTerminal(['watch', 'members'], { HEARSAY_HTTP: url }, 10)
  await terminal.shows('Ctrl-C ends')
  await tc.clusters[9]?.stop()
  await terminal.shows('dead')
  terminal.type('\x03')
  await terminal.ended
  const screens = terminal.printed().split('\x1b[H\x1b[2J')
  const screen = screens.find((one) => one.includes('dead')) ?? ''
  const lines = stripVTControlCharacters(screen).split('Ctrl-C ends')[0]?.split('\r\n') ?? []
  t.is(lines.length, 9, 'and the line of the cursor')
  t.true(screen.startsWith('\x1b[?7l') && screen.includes('\x1b[?7h'), 'long lines are cut off')
  t.regex(lines[0] ?? '', /^NAME +ADDRESS/)
  t.regex(lines[1] ?? '', /^m9 .* dead /)
  t.is(lines[6], 'and 7 more')
})
