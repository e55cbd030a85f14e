// Optional conveniences. Every page also works without this script.
'use strict'
document.documentElement.classList.add('script')

// select highlights the text next to a copy button, so that the user can press Ctrl-C.
// A page served over plain HTTP may not write to the clipboard itself.
function select(button) {
  const text = button.parentElement.querySelector('code')
  getSelection().selectAllChildren(text)
  return document.execCommand('copy')
}

document.addEventListener('click', async event => {
  const button = event.target.closest('[data-copy]')
  if (!button) return
  let copied = false
  try {
    await navigator.clipboard.writeText(button.dataset.copy)
    copied = true
  } catch {
    copied = select(button)
  }
  button.textContent = copied ? 'Copied' : 'Press Ctrl-C'
  setTimeout(() => { button.textContent = 'Copy' }, 1500)
})

// A reload of the response to a form loads the form's page, instead of sending the form again.
if (document.querySelector('[data-posted]')) history.replaceState(null, '', location.href)

// A second click would discard the response to the first, which may hold a secret that is shown once.
const resubmitDelay = 10000
let submittedAt = -Infinity
addEventListener('pageshow', () => { submittedAt = -Infinity })
document.addEventListener('submit', event => {
  if (!event.target.elements.namedItem('form')) return
  if (event.timeStamp - submittedAt < resubmitDelay) event.preventDefault()
  else submittedAt = event.timeStamp
})

// An open page refetches itself and replaces the parts that changed, except those that the user is interacting with.
// Pages that query other nodes refresh less often, to spare slow links. Hidden pages do not refresh.
const main = document.querySelector('main[data-every]')
const late = document.getElementById('late')

async function refresh() {
  if (document.hidden || !getSelection().isCollapsed) return
  const answer = await fetch(location.href, { headers: { Accept: 'text/html' }, signal: AbortSignal.timeout(15000) })
  if (answer.status >= 500) throw new Error(answer.statusText)
  const page = new DOMParser().parseFromString(await answer.text(), 'text/html')
  late.hidden = true
  // Reload if the session ended, the account changed or the content is gone; a partial update cannot show that.
  const account = page => page.getElementById('account')?.textContent
  if (answer.redirected || !answer.ok || account(page) !== account(document)) {
    if (document.activeElement.tagName !== 'INPUT') location.reload()
    return
  }
  const next = page.querySelector('main')
  const now = [...main.children], then = [...next.children]
  if (now.length !== then.length) {
    if (!main.contains(document.activeElement)) main.replaceChildren(...then)
    return
  }
  now.forEach((part, i) => {
    if (part.outerHTML !== then[i].outerHTML && !part.contains(document.activeElement)) part.replaceWith(then[i])
  })
}

if (main) {
  const again = () => refresh().catch(() => { late.hidden = false }).finally(() => setTimeout(again, main.dataset.every * 1000))
  setTimeout(again, main.dataset.every * 1000)
}
