// Requests to the server behind the web UI: a gateway, or `cistern fleet`.

const responseTimeout = 10_000 // milliseconds

// address returns the URL of a path of the admin API. If the page was opened with a user and a password in its URL, fetch rejects relative paths.
export function address(path) {
  return new URL(`api/v1/${path}`, location.origin + location.pathname).href
}

// headers are added to every request. They hold the credentials of the login form, which are never stored.
export const headers = {}

// get returns the JSON at a path, with these parameters. An array repeats its parameter. Without a response it throws an
// Unreachable, and a Rejected with the error's text if the server rejects the request.
export function get(path, parameters = {}, withHeaders = headers) {
  const pairs = Object.entries(parameters).flatMap(([name, value]) => Array.isArray(value) ? value.map(v => [name, v]) : value ? [[name, value]] : [])
  return request(pairs.length ? `${path}?${new URLSearchParams(pairs)}` : path, {headers: withHeaders})
}

// post sends an admin request.
export function post(path, body) {
  return request(path, {method: 'POST', headers: {...headers, 'Content-Type': 'application/json'}, body: JSON.stringify(body)})
}

export class Unreachable extends Error {}

export class Rejected extends Error {
  constructor(status, text) {
    super(text.startsWith('{') ? JSON.parse(text).detail : `${status} ${text}`)
    this.status = status
  }
}

async function request(path, options) {
  let response, text
  try {
    response = await fetch(address(path), {signal: AbortSignal.timeout(responseTimeout), ...options})
    text = await response.text()
  } catch (cause) {
    throw new Unreachable('no response', {cause})
  }
  if (response.ok) return JSON.parse(text)
  throw new Rejected(response.status, text)
}

// A request takes at most this part of the time, so that a slow connection is not kept busy. But the next one is put off by no
// more than maxDelay, since the page knows nothing new until then.
const busyShare = 1 / 4
const maxDelay = 2000 // milliseconds

// patience is how many milliseconds a response may take before it counts as missing.
export const patience = 3000

// maxAge returns how old the last response of a repeated task gets while the server responds in time.
export function maxAge(interval) {
  return interval + maxDelay + patience
}

// repeat runs a task now and again, the next time interval milliseconds after its end. A hidden page waits for hiddenInterval,
// or until it is shown. The returned function runs the task at once.
export function repeat(interval, task, hiddenInterval) {
  let timer, isRunning = false, isDue = false
  async function run() {
    clearTimeout(timer)
    isDue = isRunning
    if (isRunning || document.hidden && !hiddenInterval) return
    isRunning = true
    const began = performance.now()
    await task()
    isRunning = false
    const usual = document.hidden && hiddenInterval || interval
    const pause = Math.min(Math.max(usual, (performance.now() - began) / busyShare), usual + maxDelay)
    timer = setTimeout(run, isDue ? 0 : pause)
  }
  document.addEventListener('visibilitychange', run)
  run()
  return run
}
