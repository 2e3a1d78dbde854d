// Draws Mermaid blocks during the build, so that readers load images instead of a renderer.
import mermaid from 'mermaid'

const THEMES = { light: 'default', dark: 'dark' }

/**
 * Replaces each Mermaid block of a page by an image per color scheme. Throws if a block does not parse.
 *
 * @param {string} page
 * @param {string} markdown
 * @returns {Promise<{ markdown: string, images: Map<string, string> }>} `images` has the SVGs by their paths on the site
 */
export async function drawDiagrams(page, markdown) {
  const images = new Map()
  for (const [i, [block, source]] of [...markdown.matchAll(/^ *```mermaid\n(.*?)^ *```$/gms)].entries()) {
    let tags = ''
    for (const [scheme, theme] of Object.entries(THEMES)) {
      const { svg, width, diagramType } = await mermaid
        .render('diagram', source, { config: { theme } })
        .catch((error) => {
          throw new Error(`diagram ${i + 1} of ${page}: ${error.message}`)
        })
      const place = `images/${page.replace(/\W/g, '-')}-${i + 1}-${scheme}.svg`
      images.set(place, svg)
      // A narrow screen scrolls the diagram rather than shrinking its text beyond reading.
      const size = `width: ${Math.ceil(width)}px; min-width: ${Math.ceil(width * 0.5)}px`
      tags += `<img class="${scheme}-only" src="/${place}" alt="${diagramType} diagram" style="${size}">`
    }
    markdown = markdown.replace(block, () => `<div class="diagram">${tags}</div>\n`)
  }
  return { markdown, images }
}
