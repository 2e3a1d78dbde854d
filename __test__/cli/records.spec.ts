import test from 'ava'
import { readRecords } from '../../ts/cli/records.js'

const objects = [
  { key: 'größe 😀', value: { text: '}"\\{ // #', list: [1, {}] } },
  { key: 'b', value: null },
]
const lines = objects.map((object) => JSON.stringify(object))

async function read(content: string | Buffer, chunkBytes: number): Promise<unknown[]> {
  const bytes = Buffer.from(content)
  const chunks = Array.from({ length: Math.ceil(bytes.length / chunkBytes) }, (_, i) =>
    bytes.subarray(i * chunkBytes, (i + 1) * chunkBytes),
  )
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
    `# flags\n${lines.join(' // first\n')}\n// end`,
    `\`\`\`json\n${lines.join(',\n')}\n\`\`\`\n`,
    JSON.stringify(objects),
    JSON.stringify(objects, null, 2),
    objects.map((object) => JSON.stringify(object, null, '\t')).join('\n'),
    utf16(),
    utf16().swap16(),
    utf16().subarray(2),
  ])
    for (const chunkBytes of [1, 7, 1_000]) t.deepEqual(await read(content, chunkBytes), objects)
  for (const content of ['', '\n', '[]']) t.deepEqual(await read(content, 1), [])
})

test('a parse error names its line', async (t) => {
  const start = `${lines[0]}\r\n\r\n`
  for (const [content, message] of [
    [`${start}{"key":"a",}`, /^line 3: the object is not valid JSON/],
    [`${start}{"key":"a\n${lines[1]}`, /^line 3: a string has no closing quote/],
    [`${start}{"key":"a"\n${lines[1]}\n`, /^line 3: the object has no closing brace/],
    [`${start}[${lines[1]},`, /^line 3: the array has no closing bracket/],
    [`${start}key\x1b,value`, /^line 3: expected a JSON object, got: key\\u001b,value$/],
    [
      Buffer.concat([Buffer.from(start), Buffer.from('{"key":"größe"}', 'latin1')]),
      /^line 3: .* not valid UTF-8/,
    ],
    [Buffer.from('1f8b0800', 'hex'), /compressed/],
    [Buffer.from('fffe00007b000000', 'hex'), /UTF-32/],
  ] as const)
    for (const chunkBytes of [1, 1_000]) await t.throwsAsync(read(content, chunkBytes), { message })
})
