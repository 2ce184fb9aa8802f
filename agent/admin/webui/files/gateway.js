// The details of one gateway and its partitions.

import {choice, choose} from './address.js'
import {markCurrent} from './age.js'
import {field, fill, list, options, setText, showText} from './dom.js'
import {get, repeat} from './server.js'
import * as human from './human.js'

const interval = 2000 // milliseconds
const tables = 'cistern.table.' // begins the streams with the site's tables, which have no messages of devices

const section = document.getElementById('gateway')
const select = section.querySelector('select')
const title = document.getElementById('gateway-title')

let home    // the gateway that serves the page
let now     // by its clock
let asked   // the gateway in the page's address
let update  // runs at once after a choice

// showGateway shows the chosen gateway of the site, or else the one that serves the page.
export function showGateway(view) {
  const hasMoved = home !== view.gateway // a virtual IP moves to another gateway
  home = view.gateway
  now = view.time
  options(select, view.gateways.map(g => g.name))
  if (select.value !== chosen()) select.value = chosen()
  select.hidden = view.gateways.length < 2
  if (!hasMoved) return
  section.hidden = false
  showChoice()
  update ??= repeat(interval, showStatus)
}

// chosen returns the name of the gateway whose details are shown. It is in the page's address.
function chosen() {
  return choice('gateway') ?? home
}

function showChoice() {
  asked = choice('gateway')
  select.value = chosen()
  setText(title, chosen())
  section.dataset.state = 'loading'
  section.open ||= Boolean(asked)
}

select.addEventListener('change', () => choose({gateway: select.value}))

addEventListener('hashchange', () => {
  if (!home || asked === choice('gateway')) return
  showChoice()
  update()
  if (document.activeElement === select || !asked) return
  section.scrollIntoView()
  title.focus({preventScroll: true})
})

async function showStatus() {
  const name = chosen()
  let problem
  try {
    const status = await get('status', {gateway: name})
    if (name !== chosen()) return
    show(status)
    markCurrent(section, interval)
    section.dataset.state = 'shown'
  } catch (error) {
    if (name !== chosen()) return
    section.dataset.state = 'unknown'
    problem = `The details of ${name} can't be shown: ${error.message}`
  }
  showText(field(section, 'error'), problem)
}

function show(d) {
  const {gateway, storage, uplink, process} = d
  const bill = uplink.bytes_per_month ? `; ${human.bytes(uplink.bytes_per_month)} a month at this rate` : ''
  fill(section, {
    uplink: uplink.since ? `${uplink.state} for ${human.between(uplink.since, now)}${bill}` : uplink.state,
    backlog: storage.capacity_bytes ? `${human.bytes(storage.backlog_bytes)} of ${human.bytes(storage.capacity_bytes)}` : '-',
    disk: `${human.bytes(storage.used_bytes)} of ${human.bytes(storage.max_bytes)}`,
    memory: human.bytes(process.rss_bytes) + (process.anonymous_bytes ? ` (${human.bytes(process.anonymous_bytes)} anonymous)` : ''),
    uptime: human.seconds(gateway.uptime_seconds),
    version: human.version(gateway.version),
  })
  const streams = d.streams.filter(s => !s.name.startsWith(tables) && !s.internal)
  const partitions = streams.flatMap(s => s.partitions.map(p => ({...p, name: `${s.name}/${p.partition}`})))
  list(document.querySelector('#partitions tbody'), partitions, p => p.name, 'partition-row', (row, p) => showPartition(row, p, d))
}

// lagText returns the highest lag of the followers, as api.Replication.LagText does.
function lagText(followers) {
  if (!followers?.length) return '-'
  if (followers.some(f => f.lag_records < 0)) return 'unknown'
  const worst = followers.reduce((a, b) => b.lag_records > a.lag_records ? b : a)
  return (worst.lag_is_upper_bound ? '≤' : '') + human.count(worst.lag_records)
}

// showPartition leaves out what this gateway does not know: followers and drains are known only where they are.
function showPartition(row, p, d) {
  const isHere = !d.site || p.role
  const isDrainedHere = p.drained_offset >= 0 && (!d.site || p.drainer === d.gateway.name)
  const isOffline = name => d.site?.members?.some(m => m.name === name && !m.self && !['alive', 'suspect'].includes(m.state))
  const isBroken = p.error || d.site && !p.leader || isOffline(p.leader)
  const inSync = (p.isr ?? []).filter(name => !isOffline(name)) // without a quorum, nobody can remove them from the ISR
  field(row, 'state').dataset.severity = isBroken ? 'error' : p.drain_paused || p.under_replicated ? 'warning' : ''
  fill(row, {
    name: p.name,
    state: p.state,
    reason: p.error,
    leader: p.leader || '-',
    isr: p.replicas ? `${inSync.length} of ${p.replicas.length}` : '-',
    lag: lagText(p.followers),
    records: isHere ? human.backlog(p.backlog) : '-',
    oldest: isHere ? human.seconds(p.backlog.oldest_seconds) : '-',
    rate: isDrainedHere ? human.rate(p.records_per_second) : '-',
  })
}
