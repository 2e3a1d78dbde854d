// A small name service for the machines of a lab. Its parent sends a map from names to lists of IPv4 addresses, or null: then it answers
// nothing, as a name service that is down. A name with an empty list exists and has no address; one that is missing does not exist.
import { createSocket } from 'node:dgram'

const [NO_ERROR, NO_NAME] = [0x8180, 0x8183]
let names = {}

const server = createSocket('udp4')
server.on('message', (query, { address, port }) => {
  if (names === null) return
  const labels = []
  let at = 12
  for (; query[at] !== 0; at += query[at] + 1)
    labels.push(query.toString('latin1', at + 1, at + 1 + query[at]))
  const question = query.subarray(12, at + 5)
  const known = names[labels.join('.').toLowerCase()]
  const isIpv4 = query.readUInt16BE(at + 1) === 1
  const answers = (isIpv4 ? (known ?? []) : []).map((ip) =>
    // The name of the question, type A, class IN, valid for no second, 4 bytes.
    Buffer.from([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, ...ip.split('.').map(Number)]),
  )
  const header = Buffer.alloc(12)
  query.copy(header, 0, 0, 2)
  header.writeUInt16BE(known === undefined ? NO_NAME : NO_ERROR, 2)
  header.writeUInt16BE(1, 4)
  header.writeUInt16BE(answers.length, 6)
  server.send(Buffer.concat([header, question, ...answers]), port, address)
})
process.on('message', (map) => {
  names = map
  process.send('known')
})
process.on('disconnect', () => process.exit(0))
server.bind(53, () => process.send('bound'))
