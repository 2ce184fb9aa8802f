// The login form, and what the viewer may see and do. The server enforces that; the page only leaves out what would be rejected.

import {field, showText} from './dom.js'
import {get, headers, Rejected} from './server.js'

const checkInterval = 5000 // milliseconds

const section = document.getElementById('login')
const form = section.querySelector('form')
const button = document.getElementById('account')

// viewer is the server's response to /api/v1/viewer: the user, and whether messages, devices and actions are allowed.
export let viewer = {}

let checked = -Infinity // when viewer was updated
let isAskedFor = false  // the form was opened with the button in the header
let needsMessages = false

// updateViewer updates viewer from time to time. If it has lost a permission, the page is reloaded, so that nothing stays on
// the screen that it may no longer see.
export async function updateViewer() {
  if (performance.now() - checked < checkInterval) return
  const before = viewer
  let response
  try {
    response = await get('viewer')
  } catch (error) {
    if (error instanceof Rejected && error.status === 401) location.reload()
    return // the header shows if the server does not respond
  }
  if (viewer !== before) return // a login came in between
  viewer = response
  checked = performance.now()
  if (['messages', 'devices', 'actions'].some(name => before[name] && !viewer[name])) location.reload()
}

// showLogin shows the form if it was asked for, or if the tab needs messages that require a login.
export function showLogin(isOnTopics = needsMessages) {
  needsMessages = isOnTopics
  const canLogIn = viewer.has_login_form && !viewer.user && !viewer.actions
  const wasHidden = section.hidden
  section.hidden = !(canLogIn && (isAskedFor || needsMessages && !viewer.messages))
  if (wasHidden && !section.hidden) form.user.focus()
  showText(button, viewer.has_login_form && (viewer.user ? `Log out ${viewer.user}` : canLogIn && 'Log in'))
}

button.addEventListener('click', () => {
  if (viewer.user) return location.reload() // forgets the credentials and the data
  isAskedFor = section.hidden
  showLogin()
})

form.addEventListener('submit', async event => {
  event.preventDefault()
  const submit = form.querySelector('button'), error = field(section, 'error')
  const bytes = new TextEncoder().encode(`${form.user.value}:${form.password.value}`)
  const authorization = {Authorization: `Basic ${btoa(String.fromCharCode(...bytes))}`}
  submit.disabled = true
  try {
    viewer = await get('viewer', {}, authorization)
    Object.assign(headers, authorization)
    form.reset()
    showText(error)
    dispatchEvent(new Event('login'))
  } catch ({message}) {
    showText(error, `${message[0].toUpperCase()}${message.slice(1)}.`)
  }
  submit.disabled = false
})
