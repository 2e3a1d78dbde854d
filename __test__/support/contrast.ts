import type { Locator } from 'playwright-core'

function luminance(color: string): number {
  const linear = (color.match(/\d+/g) ?? []).map((part) => ((Number(part) / 255 + 0.055) / 1.055) ** 2.4)
  return [0.2126, 0.7152, 0.0722].reduce((sum, weight, at) => sum + weight * (linear[at] ?? Number.NaN), 0)
}

/** The WCAG contrast ratio between an element's text and its own background, without running transitions. */
export async function contrastOf(element: Locator): Promise<number> {
  const colors = await element.evaluate((node): string[] => {
    for (const animation of document.getAnimations()) animation.cancel()
    const { color, backgroundColor } = getComputedStyle(node)
    return [color, backgroundColor]
  })
  const both = colors.map((color) => luminance(color) + 0.05)
  return Math.max(...both) / Math.min(...both)
}
