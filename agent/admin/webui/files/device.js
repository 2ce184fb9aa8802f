// The details of one device, in a dialog. The page's address names the device, so it can be linked to.

import {choice, choose, setLink, topicChoice} from './address.js'
import {markCurrent} from './age.js'
import {field, fill, list, setText, showText} from './dom.js'
import {get, repeat} from './server.js'
import * as human from './human.js'
import {preview} from './payload.js'

const interval = 3000 // milliseconds

const dialog = document.getElementById('device')
const details = dialog.querySelector(':scope > div')
const status = field(dialog, 'status')

let update // asks at once

// showDevice shows the device that the page's address names, now and whenever the address changes.
export function showDevice() {
  if (update) return
  update = repeat(interval, load)
  addEventListener('hashchange', showChoice)
  showChoice()
}

function showChoice() {
  if (!choice('device')) return dialog.close()
  setText(document.getElementById('device-title'), choice('device'))
  showText(status, 'Loading…')
  details.hidden = true
  markCurrent(dialog, Infinity)
  if (!dialog.open) dialog.showModal()
  update()
}

dialog.addEventListener('close', () => choice('device') && !dialog.open && choose({device: '', user: ''}))
dialog.addEventListener('click', ({target, clientX: x, clientY: y}) => {
  const box = dialog.getBoundingClientRect()
  const isOutside = x < box.left || x > box.right || y < box.top || y > box.bottom
  if (target === dialog && isOutside) dialog.close()
})

async function load() {
  const client = choice('device'), user = choice('user'), address = location.hash
  if (!dialog.open) return
  try {
    const {time, devices, unreachable} = await get('devices', {site: true, client, values: true})
    if (address !== location.hash) return
    const ofUser = devices.filter(d => (d.user ?? null) === user)
    const candidates = ofUser.length || user ? ofUser : devices // a link that was typed may lack the user
    const device = candidates.find(d => d.session) ?? candidates[0] // not another client that was rejected under its ID
    details.hidden = !device
    showText(status, !device && (unreachable ? `It may be connected to ${unreachable.join(' or ')}, which does not respond.` : 'No such device is connected, offline or rejected.'))
    if (device) show(device, time)
    markCurrent(dialog, interval)
  } catch (error) {
    if (address !== location.hash) return
    details.hidden = true
    showText(status, `The device can't be shown: ${error.message}`)
  }
}

function show(d, now) {
  const session = d.session?.unknown ? undefined : d.session
  const when = time => `${moment(time, now)} (${human.between(time, now)} ago)`
  showState(details, d, now)
  if (d.connected) setText(field(details, 'state'), `${d.silent ? 'silent, but ' : ''}connected since ${when(d.since)}`)
  fill(details, {
    queued: queued(session),
    inFlight: session ? human.count(session.in_flight) : 'unknown',
    messages: d.connected ? human.count(d.messages) : '-',
    published: d.published ? when(d.published) + (d.published_stale ? ', or later' : '') : 'none known',
    seen: d.connected ? when(d.seen) : '-',
    disconnect: d.last_disconnect ? `${when(d.last_disconnect.time)}\n${d.last_disconnect.reason}` : 'none known',
    since: d.since && !d.connected ? when(d.since) : '-',
    schedule: d.sleep_seconds ? `usually back within ${human.seconds(d.sleep_seconds)}` : '-',
    gateway: d.gateway ?? d.last_gateway ?? '-',
    address: d.address ?? '-',
    user: d.user ?? '-',
    protocol: d.protocol ? `MQTT ${d.protocol}` : '-',
    keepAlive: !d.protocol ? '-' : d.keep_alive_seconds ? `${d.keep_alive_seconds}s` : 'none',
    session: !d.session ? '-' : d.persistent ? 'persistent' : 'clean: it ends with the connection',
  })
  showTopics(d, now)
  const subscriptions = session?.subscriptions ?? []
  list(details.querySelector('tbody'), subscriptions, s => s.filter, 'subscription-row', (row, s) => fill(row, {filter: s.filter, qos: `QoS ${s.qos}`}))
  showText(field(details, 'none'), !subscriptions.length && (session ? 'None.' : 'Unknown.'))
}

function showTopics(d, now) {
  field(details, 'topics').toggleAttribute('data-unknown', !d.topics && !d.more_topics)
  list(field(details, 'topics'), d.topics ?? [], topic => topic, 'device-topic', (item, topic) => {
    const latest = d.latest?.find(v => v.topic === topic)
    setLink(field(item, 'topic'), topicChoice(topic))
    fill(item, {topic, age: latest ? human.timeOf(latest, `${human.between(latest.time, now)} ago`) : 'no value found'})
    showText(field(item, 'value'), latest && preview(latest))
  })
  showText(field(details, 'topicsNote'), [
    d.more_topics && 'It has other topics too.',
    d.latest_problem && `Values may be missing or outdated: ${d.latest_problem}`,
  ].filter(Boolean).join(' '))
}

function queued(session) {
  if (!session || session.incomplete && !session.queued) return 'unknown'
  return (session.incomplete ? 'at least ' : '') + human.count(session.queued)
}

// showState fills the fields state and reason in root. now is the gateway's time.
export function showState(root, d, now) {
  const isOffline = !d.connected && !d.rejected
  let state = d.silent ? 'silent' : d.connected ? 'connected' : 'rejected', reason = d.rejected
  if (d.rejected_count > 1) reason += `, ${human.plural(d.rejected_count, 'time')}`
  if (isOffline) {
    const isAsleep = d.sleep_seconds && d.absence !== 'unexpected'
    state = (isAsleep ? 'asleep' : 'offline') + (d.seen ? ` since ${moment(d.seen, now)}` : '')
    reason = d.sleep_seconds ? `usually back within ${human.seconds(d.sleep_seconds)}` : d.last_disconnect?.reason.split(':')[0]
  }
  field(root, 'state').dataset.severity = d.rejected || d.silent || d.absence === 'unexpected' ? 'warning' : isOffline ? 'info' : ''
  fill(root, {state, reason})
}

// moment returns a time of the gateway by the browser's clock, with its date unless that is today.
function moment(time, now) {
  const skew = Date.now() - Date.parse(now)
  const at = new Date(Date.parse(time) + (Math.abs(skew) > 60_000 ? Math.round(skew / 60_000) * 60_000 : 0))
  if (at.toDateString() === new Date().toDateString()) return human.clock(at)
  return `${at.toLocaleDateString('en-US', {month: 'short', day: 'numeric'})}, ${human.clock(at, false)}`
}
