// The table of the sites, those with problems first, and that of the gateways of one site.

import {field, fill, link, list, setText, showText} from './dom.js'
import * as human from './human.js'

const rowsFirst = 20, rowsMore = 200 // sites that are shown at first, and that the button adds

const sites = document.getElementById('sites')
const gateways = document.getElementById('gateways')
const filter = sites.querySelector('input')
const more = sites.querySelector('.more')

let rows = rowsFirst

// siteQuery returns the parameters that choose the sites of the table. The server has too many to send all.
export function siteQuery() {
  return {rows, filter: sites.hidden ? '' : filter.value.trim()}
}

// onSiteQuery has update called when the result of siteQuery changes.
export function onSiteQuery(update) {
  filter.addEventListener('input', update)
  more.addEventListener('click', () => {
    rows += rowsMore
    update()
  })
}

export function showSites(view) {
  sites.hidden = Boolean(view.site)
  if (sites.hidden) return
  list(sites.querySelector('tbody'), view.sites, s => s.name, 'site-row', (row, s) => {
    field(row, 'name').href = link({site: s.name})
    field(row, 'state').dataset.severity = s.summary.severity ?? ''
    const last = s.last_known
    markLastKnown(row, last && (s.alive ? 'partly last known' : 'last known'))
    fill(row, {
      name: s.name,
      state: s.offline_since ? `offline since ${human.moment(s.offline_since)}` : s.summary.healthy ? 'ok' : s.summary.text,
      summary: s.offline_since && s.summary.text,
      gateways: s.alive < s.gateways ? `${s.alive} of ${s.gateways}` : s.gateways,
      devices: human.count(s.devices + (last?.devices ?? 0)),
      received: human.rate(s.rates.received + (last?.rates.received ?? 0)),
      backlog: human.backlog(s.backlog),
      buffer: s.buffer.text,
    })
  })
  setText(field(sites, 'count'), human.count(view.sites.length + (view.more_sites ?? 0)))
  showText(more, view.more_sites && `Show ${human.count(Math.min(view.more_sites, rowsMore))} more`)
}

export function showGateways(view) {
  gateways.hidden = !view.gateways.length
  list(gateways.querySelector('tbody'), view.gateways, g => g.name, 'gateway-row', (row, g) => {
    const r = g.report, isAlive = g.state === 'alive'
    const isLastKnown = r && g.state === 'unresponsive'
    const hasTraffic = r && isAlive || isLastKnown
    const hasBacklog = hasTraffic || g.state === 'left' && r?.backlog.records // otherwise other gateways lead its partitions
    markLastKnown(row, isLastKnown && 'last known')
    if (view.gateway) field(row, 'name').href = link({gateway: g.name})
    field(row, 'state').dataset.severity = g.severity ?? (isAlive ? '' : 'info')
    fill(row, {
      name: g.name,
      state: stateText(g),
      devices: hasTraffic ? human.count(r.devices) : '-',
      received: hasTraffic ? human.rate(r.rates.received) : '-',
      backlog: hasBacklog ? human.backlog(r.backlog) : '-',
      oldest: hasBacklog ? human.seconds(r.backlog.oldest_seconds) : '-',
      buffer: g.buffer.text,
      version: r ? human.version(r.software) : '-',
    })
  })
}

function stateText(g) {
  if (g.offline_since) return `${g.state_text} since ${human.moment(g.offline_since)}`
  return g.state_text + (g.state !== 'alive' && g.seen_seconds >= 0 ? ` for ${human.seconds(g.seen_seconds)}` : '')
}

// markLastKnown writes a mark below the figures of a row that come from gateways that are not reporting, or removes it.
function markLastKnown(row, mark) {
  for (const name of ['devices', 'received', 'backlog']) {
    if (mark) field(row, name).dataset.lastKnown = mark
    else delete field(row, name).dataset.lastKnown
  }
}
