import test from 'ava'
import { readArray, readRecords } from '../../ts/cli/records.ts'

const objects = [
  { key: 'größe 😀\u2028\u2029\u0085', value: { text: '}"\\{ // #', list: [1, {}] } },
  { key: 'b', value: null },
]
const lines = objects.map((object) => JSON.stringify(object))

async function read(content: string | Buffer, chunkBytes: number): Promise<unknown[]> {
  const bytes = Buffer.from(content)
  const chunks = Array.from({ length: Math.ceil(bytes.length / chunkBytes) }, (_, i) =>
    bytes.subarray(i * chunkBytes, (i + 1) * chunkBytes),
  )
  const array = await readArray(chunks)
  if (array !== undefined) return array.elements
  const found: unknown[] = []
  for await (const { fields } of readRecords(chunks)) found.push(fields)
  return found
}

test('records are read in common encodings and layouts, at any chunk size', async (t) => {
  const utf16 = () => Buffer.from(`\ufeff${lines.join('\r\n')}\r\n`, 'utf16le')
  for (const content of [
    lines.join('\n'),
    lines.join('\r'),
    `\ufeff${lines.join('\r\n\r\n')}\r\n  \r\n`,
    lines.map((line) => `\ufeff${line}\n`).join(''),
    JSON.stringify(objects),
    Buffer.from(`\ufeff\r\n${JSON.stringify(objects, null, 4)}\r\n`, 'utf16le'),
    JSON.stringify(objects, null, 2),
    utf16(),
    utf16().swap16(),
  ])
    for (const chunkBytes of [1, 7, 1_000]) t.deepEqual(await read(content, chunkBytes), objects)
  for (const content of ['', '\n', '[]']) t.deepEqual(await read(content, 1), [])
})

test('an error names the line or the encoding, and does not quote the file', async (t) => {
  const start = `${lines[0]}\r\n\r\n`
  const notLines =
    'line 3: expected one whole JSON object on each line (JSON Lines), without comments, trailing commas or NaN. Convert indented objects with: jq -c . FILE'
  for (const [content, message] of [
    [`${start}{"key":"a",}`, notLines],
    [`${start}{"key":"a"\n${lines[1]}\n`, notLines],
    [`${start}${JSON.stringify(objects[1], null, 2)}`, notLines],
    [`${start}# flags\n${lines[1]}`, notLines],
    [`${start}[${lines[1]}]`, notLines],
    [`[${lines[1]},`, /begins an array, but is not valid JSON/],
    [`\r\n[\r\n{"key":"a",}\r\n]`, /^line 3: the file begins an array/],
    ['[\nx JSON at position 2', /^the file begins an array/],
    [Buffer.from('{"key":"größe"}', 'latin1'), /^line 1: .*save it as UTF-8/],
    [
      Buffer.concat([Buffer.from('{"a":"\ufffd"}\r\r\n'), Buffer.from('{}é\n{}', 'latin1')]),
      /^line 3: .*UTF-8/,
    ],
    [Buffer.from('\n[\n"größe"]', 'latin1'), /^line 3: .*save it as UTF-8/],
    [Buffer.from('\ufeff{}\n"\ud800"\n{}', 'utf16le'), /^line 2: .*save it as UTF-8/],
    [Buffer.from(start, 'utf16le'), /save it as UTF-8/],
    [Buffer.from('1f8b0800', 'hex'), /compressed/],
    [Buffer.from('fffe00007b000000', 'hex'), /save it as UTF-8/],
  ] as const)
    for (const chunkBytes of [1, 1_000]) await t.throwsAsync(read(content, chunkBytes), { message })
})
