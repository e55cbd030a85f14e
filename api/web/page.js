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

// A node answers a repeated form with the first result, but a second click may reach another node.
const resubmitDelay = 10000
let submittedAt = -Infinity
addEventListener('pageshow', () => { submittedAt = -Infinity })
document.addEventListener('submit', event => {
  if (event.target.getAttribute('method') !== 'post') return
  if (event.timeStamp - submittedAt < resubmitDelay) event.preventDefault()
  else submittedAt = event.timeStamp
})

// An open page refetches itself and replaces the parts that changed. The focus and typed text move to the new parts.
// Pages that query other nodes refresh less often, to spare slow links. Hidden pages refresh when they are shown.
const main = document.querySelector('main[data-every]')
const late = document.getElementById('late')
const focusable = 'a[href], button, input:not([type=hidden]), [tabindex]'

function warn(text) {
  late.textContent = text
  late.hidden = false
}

// markup omits the ID of each form, which is new in every response.
const markup = part => part.outerHTML.replaceAll(/ name="once" value="\w+"/g, '')

// identify tells controls apart by what they do, so that the focus never moves to a button for another image.
function identify(control) {
  const form = control.form?.getAttribute('action')
  return JSON.stringify([control.tagName, control.getAttribute('href'), form, control.name, control.dataset.copy, control.ariaLabel])
}

// replaceParts leaves the parts that have not changed in place, with their selected text.
function replaceParts(parts) {
  const old = [...main.children].map(part => ({ part, markup: markup(part) }))
  const next = parts.map(part => {
    const wanted = markup(part)
    const i = old.findIndex(other => other.markup === wanted)
    return i < 0 ? part : old.splice(i, 1)[0].part
  })

  old.forEach(other => other.part.remove())
  next.forEach((part, i) => {
    if (main.children[i] !== part) main.insertBefore(part, main.children[i] ?? null)
  })
}

function update(parts) {
  const focused = main.contains(document.activeElement) ? document.activeElement : null
  const typed = [...main.querySelectorAll('input')].filter(input => input.value !== input.defaultValue)
  const findAll = identity => [...main.querySelectorAll(focusable)].filter(control => identify(control) === identity)
  const place = control => {
    const identity = identify(control)
    return { control, identity, index: findAll(identity).indexOf(control) }
  }
  const places = [...new Set([...typed, focused])].filter(Boolean).map(place)

  replaceParts(parts)

  for (const { control, identity, index } of places) {
    const twins = findAll(identity)
    const twin = twins[index] ?? twins[0]
    if (!twin || control === document.activeElement) continue
    if (typed.includes(control)) twin.value = control.value
    if (control !== focused) continue
    twin.focus({ preventScroll: true })
    if (control.tagName === 'INPUT') twin.setSelectionRange(control.selectionStart, control.selectionEnd)
  }
}

async function refresh() {
  const answer = await fetch(location.href, { headers: { Accept: 'text/html' }, signal: AbortSignal.timeout(15000) })
  if (answer.status >= 500 || answer.status === 429) throw new Error(answer.statusText)
  const page = new DOMParser().parseFromString(await answer.text(), 'text/html')

  // Reload if the session ended, the account changed or the content is gone; a partial update cannot show that.
  const account = page => page.getElementById('account')?.textContent
  if (answer.redirected || !answer.ok || account(page) !== account(document)) {
    if (document.activeElement.tagName === 'INPUT') warn('This page is not up to date: reload it.')
    else location.reload()
    return
  }

  update([...page.querySelector('main').children])
  late.hidden = true
}

if (main) {
  const failure = late.textContent
  let isOverdue = false
  const again = () => {
    isOverdue = document.hidden
    if (!isOverdue) refresh().catch(() => warn(failure)).finally(() => setTimeout(again, main.dataset.every * 1000))
  }
  document.addEventListener('visibilitychange', () => { if (isOverdue) again() })
  setTimeout(again, main.dataset.every * 1000)
}
