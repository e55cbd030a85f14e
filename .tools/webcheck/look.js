// Returns what is wrong with the page, in words; defines controls and visited for later.
var visited = new Set()
var controls = () => [...document.querySelectorAll('a[href], button, input, select, textarea, summary, [tabindex="0"]')]
  .filter(e => e.type !== 'hidden' && e.checkVisibility({ visibilityProperty: true }))

;(() => {
  const wrong = []
  const wide = document.documentElement.scrollWidth
  if (wide > innerWidth) wrong.push(`is ${wide} pixels wide`)

  for (const e of document.querySelectorAll('.top .name span, #account span')) {
    if (e.scrollWidth > e.clientWidth + 1 || innerWidth > 1000 && e.offsetHeight > 30) wrong.push('cuts or wraps a name in its header: ' + e.textContent)
  }

  // A word of up to 12 letters must stay on one line. Longer names and digests may break anywhere.
  const words = document.createTreeWalker(document.querySelector('main'), NodeFilter.SHOW_TEXT), range = new Range()
  while (words.nextNode()) {
    if (words.currentNode.parentElement.closest('.vh')) continue
    for (const word of words.currentNode.data.matchAll(/(?<=^|\s)[A-Za-z]{2,12}(?=$|\s)/g)) {
      range.setStart(words.currentNode, word.index)
      range.setEnd(words.currentNode, word.index + word[0].length)
      if (new Set([...range.getClientRects()].filter(r => r.width).map(r => r.top)).size > 1) wrong.push('breaks the word ' + word[0])
    }
  }

  for (const code of document.querySelectorAll('main code')) {
    const lines = code.getClientRects().length
    if (lines > 4 && code.getBoundingClientRect().width < 120) wrong.push('squeezes code into a narrow column: ' + code.textContent.slice(0, 60))
  }

  for (const c of controls()) {
    const name = c.getAttribute('aria-label') || [...(c.labels || [])].map(l => l.textContent).join(' ') || c.textContent
    if (!name.trim()) wrong.push('has a control without a name: ' + c.outerHTML.slice(0, 120))
  }

  // Colours are painted to read them: their texts have many forms.
  const paper = document.createElement('canvas').getContext('2d', { willReadFrequently: true })
  const rgba = color => {
    paper.clearRect(0, 0, 1, 1)
    paper.fillStyle = color
    paper.fillRect(0, 0, 1, 1)
    return paper.getImageData(0, 0, 1, 1).data
  }
  const luminance = ([r, g, b]) => [r, g, b].map(v => v / 255).map(v => v <= .04045 ? v / 12.92 : ((v + .055) / 1.055) ** 2.4)
    .reduce((sum, v, i) => sum + v * [.2126, .7152, .0722][i], 0)
  const ground = e => {
    for (; e; e = e.parentElement) {
      const color = rgba(getComputedStyle(e).backgroundColor)
      if (color[3] === 255) return color
    }
    return [255, 255, 255]
  }
  const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT)
  while (texts.nextNode()) {
    const e = texts.currentNode.parentElement
    if (!texts.currentNode.data.trim() || !e.checkVisibility({ visibilityProperty: true })) continue
    const [a, b] = [luminance(rgba(getComputedStyle(e).color)), luminance(ground(e))]
    const ratio = (Math.max(a, b) + .05) / (Math.min(a, b) + .05)
    if (ratio < 4.5) wrong.push(`has text with a contrast of ${ratio.toFixed(2)}: ${texts.currentNode.data.trim().slice(0, 60)}`)
  }
  return wrong
})()
