// A sidecar: a firewall rule redirects connections for the member of this host to it, and it passes them on to the member.
// `node proxy.mjs PORT MEMBER_IP MEMBER_PORT`.
import { connect, createServer } from 'node:net'

const [port, host, memberPort] = process.argv.slice(2)
createServer((client) => {
  const member = connect({ host, port: Number(memberPort) })
  client.pipe(member).pipe(client)
  for (const socket of [client, member]) socket.on('error', () => [client, member].map((s) => s.destroy()))
}).listen(Number(port), '0.0.0.0', () => console.log('ready'))
