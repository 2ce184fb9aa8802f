// The link that saves a topic's messages as CSV. A browser that follows a link neither sends the credentials of the login form, nor
// notices that a file is incomplete, so the page fetches the file itself.

import {field, setText, showText} from './dom.js'
import {address, headers, Rejected} from './server.js'

const incompleteRow = /\nINCOMPLETE,"?(.*?)"?,{7}\n$/ // see tail.CSV
const lastRowBytes = 64 * 1024
const saveTime = 60_000 // milliseconds that the browser has to start saving

const section = document.getElementById('topic')
const link = field(section, 'download')
const label = link.textContent

// showDownload makes the link cover a range of a topic. The times are in RFC 3339 format, or undefined for no limit.
export function showDownload(topic, since, until) {
  const range = {...since ? {since} : {from: 'beginning'}, ...until && {until}}
  link.href = address(`tail?${new URLSearchParams({filter: topic, ...range, follow: false, format: 'csv'})}`)
  link.download = `${topic.replace(/[^\p{L}\p{N}_]+/gu, '-').slice(0, 60)}.csv`
}

link.addEventListener('click', async event => {
  event.preventDefault()
  if (link.textContent !== label) return // one at a time
  setText(link, 'Downloading…')
  showText(field(section, 'downloadError'))
  const problem = await save(link.href, link.download).catch(error => `The download has failed: ${error.message}`)
  showText(field(section, 'downloadError'), problem)
  setText(link, label)
})

// save saves a response as a file, and returns a sentence if that lacks messages. It saves nothing if the connection breaks.
async function save(url, name) {
  const response = await fetch(url, {headers})
  if (!response.ok) throw new Rejected(response.status, await response.text())
  const file = await response.blob() // unlike a string, the browser can keep it on disk
  const cause = (await file.slice(-lastRowBytes).text()).match(incompleteRow)?.[1]
  const a = document.createElement('a')
  a.href = URL.createObjectURL(file)
  a.download = cause ? `INCOMPLETE-${name}` : name
  a.click()
  setTimeout(() => URL.revokeObjectURL(a.href), saveTime)
  return cause && `${name} is incomplete: ${cause.replaceAll('""', '"')}`
}
