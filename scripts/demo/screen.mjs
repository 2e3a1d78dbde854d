// What the demo shows: live lines on a terminal, plain lines elsewhere, or one JSON object per step.
import { styleText } from 'node:util'

const out = process.stdout

export function createScreen({ json }) {
  const live = !json && Boolean(out.isTTY)
  const paint = (style, text) => (live ? styleText(style, text) : text)
  let open = false

  function line(text) {
    if (json) return
    out.write(`${open ? '\r\u001b[2K' : ''}${text}\n`)
    open = false
  }

  return {
    title(text) {
      line(`\n${paint('bold', text)}`)
    },
    line: (text) => line(`  ${text}`),
    /** A line that the next one overwrites; shown on terminals only. */
    live(text) {
      if (live) {
        out.write(`\r\u001b[2K  ${text}`.slice(0, (out.columns ?? 100) + 8))
        // A member's warning then overwrites this line, instead of continuing it.
        out.write('\r')
        open = true
      }
    },
    step(result) {
      if (json) {
        out.write(`${JSON.stringify(result)}\n`)
      } else {
        const mark = result.ok ? paint('green', 'ok') : paint('red', `FAILED: ${result.error ?? ''}`)
        line(`  ${result.step}: ${mark} in ${result.ms} ms`)
      }
    },
  }
}
