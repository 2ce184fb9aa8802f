// The page shows a fleet.View: of all sites, or of one. On a gateway it also shows the devices and the details of each gateway,
// and has a second tab for topics and messages. The server makes all texts that the commands have, too; see the Go packages agent/admin/webui and agent/fleet.

import {choice, setLink} from './address.js'
import {isOutdated} from './age.js'
import {fill, setText, showText} from './dom.js'
import {get, patience, repeat, Unreachable} from './server.js'
import * as human from './human.js'
import {showProblems} from './problems.js'
import {completeText, showGateways, showSites, siteQuery, onSiteQuery} from './gateways.js'
import {showRollouts} from './rollouts.js'
import {showDevices} from './devices.js'
import {showDay} from './day.js'
import {showDrain} from './drain.js'
import {showGateway} from './gateway.js'
import {showTail} from './tail.js'
import {showLogin, updateViewer, viewer} from './login.js'
import {showTopics} from './topics.js'

const interval = 1000         // milliseconds
const hiddenInterval = 20_000 // a tab in the background still shows its title and its icon
const hiddenTimer = 60_000    // how long browsers delay the timers of such a tab

const page = name => document.getElementById(name)

let latest                 // the fleet.View that is shown
let responded = Date.now() // its time
let asked                  // time of the first request since then
let failure                // why there is no response

async function update() {
  asked ??= Date.now()
  try {
    const site = choice('site')
    const view = await get('fleet', {site, ...siteQuery()})
    const time = Date.now()
    if (view.gateway) await updateViewer()
    responded = time
    asked = failure = undefined
    if (site === choice('site')) show(view)
  } catch (error) {
    failure = error instanceof Unreachable ? 'does not respond' : `can't show the gateways: ${error.message}`
  }
  showSummary()
}

function show(view) {
  if (latest && latest.site !== view.site) scrollTo(0, 0)
  latest = view
  setText(page('site'), view.site ?? 'all sites')
  page('all-sites').hidden = Boolean(view.gateway || !view.site)
  showText(page('reported-by'), view.reported_by && `Reported by ${view.reported_by}.`)
  showAge(view)
  showPipeline(view)
  showProblems(view)
  showRollouts(view)
  showSites(view)
  showGateways(view)
  showDay(view)
  if (!view.gateway) return
  if (viewer.devices) showDevices()
  if (viewer.actions) showDrain(view)
  showGateway(view)
  showTab()
}

// showTab shows the tab that the page's address names. The style sheet hides the sections of the other one.
function showTab() {
  if (!latest?.gateway) return
  const tab = choice('tab') === 'topics' ? 'topics' : 'overview'
  document.body.dataset.tab = tab
  page('tabs').hidden = false
  for (const a of page('tabs').children) a.ariaCurrent = a.dataset.tab === tab ? 'page' : null
  showLogin(tab === 'topics')
  showTopics(tab === 'topics' && viewer.messages)
  showTail(tab === 'topics' && viewer.messages)
}

// showSummary shows the health summary in the first line, the title and the icon. The summary is unknown while the server does
// not respond, and whenever its last response is old, as after the browser has slept.
function showSummary() {
  const isLost = Boolean(failure || asked && Date.now() - asked > patience)
  const isOld = isOutdated(responded, document.hidden ? hiddenInterval + hiddenTimer : interval)
  const server = latest?.gateway ?? 'The server', time = human.moment(responded)
  setText(page('connection'), isLost ? 'no response' : time)
  page('connection').dataset.severity = isLost ? 'error' : isOld ? 'info' : ''
  document.body.classList.toggle('stale', isLost || isOld)
  showText(page('unreachable'), isLost && `${server} ${failure ?? 'does not respond'} since ${time}. This is the last known state.`)

  let summary = latest?.summary
  if (isLost) summary = {headline: `${server} does not respond.`, safety: 'The state is unknown.', severity: 'error'}
  else if (isOld) summary = {headline: 'Updating…', safety: `This is the state of ${time}.`, severity: 'info'}
  if (!summary) return
  const {headline, safety} = summary
  fill(page('summary'), {headline, safety})
  page('summary').dataset.severity = summary.severity ?? ''
  setText(document.querySelector('title'), `${headline} ${safety} · ${latest?.site ?? 'Cistern'}`)
  const icon = document.querySelector('[rel=icon]'), file = summary.severity === 'info' ? 'icon.svg' : `icon-${summary.severity ?? 'healthy'}.svg`
  if (icon.getAttribute('href') !== file) icon.href = file
}

// showAge shows how old the reports from the upstream are, and how far the chosen site has delivered its messages.
function showAge(view) {
  const site = view.site && view.sites[0]
  showText(page('age'), !view.gateway && [view.pipeline.age, site && `Complete up to: ${completeText(site, view.time)}.`].filter(Boolean).join(' '))
}

function showPipeline(view) {
  page('pipeline').hidden = !view.total.gateways
  const since = view.total.offline_since, note = view.pipeline.last_known
  page('offline').hidden = !since && !note
  fill(page('offline'), {since: since && `Offline since ${human.moment(since)}.`, note})
  showText(page('buffer'), view.pipeline.buffer)
  for (const item of page('pipeline').children) {
    const stage = view.pipeline[item.dataset.stage]
    item.dataset.severity = stage.severity ?? ''
    setText(item.querySelector('b'), withUnit(stage.text))
    setText(item.querySelector('small'), withUnit(stage.note ?? ''))
  }
}

// withUnit adds the unit to a stage's figure. The commands name it only once, at the start of the line.
function withUnit(text) {
  return text.replace(/\/s$| in backlog/, ' msg$&')
}

setLink(page('all-sites'), {site: ''})
for (const a of page('tabs').children) setLink(a, {tab: a.dataset.tab === 'topics' && 'topics'})

const updateNow = repeat(interval, update, hiddenInterval)
addEventListener('hashchange', updateNow)
addEventListener('hashchange', showTab)
addEventListener('login', updateNow)
onSiteQuery(updateNow)
document.addEventListener('visibilitychange', showSummary)
setInterval(showSummary, 1000)
