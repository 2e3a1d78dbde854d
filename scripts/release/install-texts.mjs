// The texts that tell users how to install hearsay. They stand between `<install>` and `</install>` in the files below. Before the first
// release users build it from a clone. `node scripts/release/main.mjs published` writes the texts for the time after it.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from '../build/tools.mjs'

const shellBlock = (text) => `\`\`\`sh\n${text}\n\`\`\``

const { name } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')).release

/** What users pass to `npm install`. The alias keeps the manual's imports valid under another name. */
const SPECIFIER = name === 'hearsay' ? name : `hearsay@npm:${name}`

const NEEDS = 'Node.js 26 or later on Linux, macOS or Windows'

const BUILD = shellBlock(
  ['npm run setup', 'npm run pack', 'cd ../my-app && npm install ../hearsay/hearsay-0.4.0.tgz'].join('\n'),
)

const RELEASES = {
  before: 'No version is on npm yet, so releases are commits that you build yourself.',
  after: `Releases are published on npm as \`${name}\`. Those before 0.4.0 are commits of the repository.`,
}

/** For each file the texts for the time before and after the first release. */
const TEXTS = {
  'README.md': {
    before: `hearsay is not on npm yet, so you build it from a clone of its repository. You need ${NEEDS}, Rust 1.100 or later, and a C compiler. The build takes [a few minutes](docs/production/toolchains.md#build-times), and runs [only on the platform that built it](docs/production/toolchains.md#building-for-a-container). Run these commands in the clone, with your project \`my-app\` beside it:

${BUILD}`,
    after: `${shellBlock(`npm install ${SPECIFIER}`)}

You need ${NEEDS}. The package includes a prebuilt binary and runs no install script.`,
  },
  'docs/start/getting-started.md': {
    before: `hearsay is not on npm yet, so you build it from a clone of its repository. You need ${NEEDS}, Rust 1.100 or later, and a C compiler. The build takes [a few minutes](../production/toolchains.md#build-times), and runs [only on the platform that built it](../production/toolchains.md#building-for-a-container). Run these commands in the clone, with your project \`my-app\` beside it:

${BUILD}`,
    after: shellBlock(`npm install ${SPECIFIER}`),
  },
  'CHANGELOG.md': RELEASES,
  'docs/production/upgrading.md': RELEASES,
  'examples/deployment/Dockerfile': {
    before: `# hearsay is not on npm yet: put the packed file here. It needs a binary for this image, which a build on
# macOS or Windows lacks: see docs/production/toolchains.md#building-for-a-container.
COPY hearsay-0.4.0.tgz ./
RUN npm install --no-audit --no-fund express@5 ./hearsay-0.4.0.tgz`,
    after: `RUN npm install --no-audit --no-fund express@5 ${SPECIFIER}`,
  },
}

const BLOCK = /(<install>(?: -->)?\n)([\s\S]*?)(\n[^\n]*<\/install>)/

/** The files that do not have the text for `when`, which is `before` or `after` the first release. */
export function differing(when) {
  return Object.entries(TEXTS)
    .filter(([file, texts]) => BLOCK.exec(readFileSync(join(ROOT, file), 'utf8'))?.[2] !== texts[when])
    .map(([file]) => file)
}

/** Writes the texts for `when`, which is `before` or `after` the first release, into the files below `root`. */
export function write(when, root = ROOT) {
  for (const [file, texts] of Object.entries(TEXTS)) {
    const path = join(root, file)
    writeFileSync(
      path,
      readFileSync(path, 'utf8').replace(BLOCK, (_, begin, __, end) => begin + texts[when] + end),
    )
  }
}
