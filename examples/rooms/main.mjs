// Clients play in ten rooms while servers come and go. Run it: node examples/rooms/main.mjs
import { disrupt } from '../disruptions.mjs'

/** For each room, the acknowledged moves and their positions. */
const rooms = Array.from({ length: 10 }, () => new Map())
let count = 0

async function play(url, room) {
  const move = `m${count++}`
  const response = await fetch(`${url}/?room=${room}&move=${move}`, { method: 'POST' })
  if (!response.ok) throw new Error(await response.text())
  const moves = await response.json()
  rooms[room].set(move, moves.indexOf(move))
  return moves
}

async function check([url]) {
  let [lost, repeated] = [0, 0]
  for (const [room, acknowledged] of rooms.entries()) {
    const moves = await play(url, room)
    for (const [move, position] of acknowledged) if (moves[position] !== move) lost++
    repeated += moves.length - new Set(moves).size
  }
  return `${lost} moves lost, ${repeated} applied twice`
}

await disrupt('rooms', (url) => play(url, count % rooms.length).then(() => true), check, {
  minority: 1,
  available: 4,
})
