// The page shows a fleet.View: of all sites, or of one. On a gateway it also shows the devices, the details of each gateway, and
// messages. The server makes all texts that the commands have, too; see the Go packages agent/admin/webui and agent/fleet.

import {choice, fill, setText, showText} from './dom.js'
import {get, repeat, Unreachable} from './server.js'
import * as human from './human.js'
import {showProblems} from './problems.js'
import {showGateways, showSites, siteQuery, onSiteQuery} from './gateways.js'
import {showDevices} from './devices.js'
import {showDay} from './day.js'
import {showDrain} from './drain.js'
import {showGateway} from './gateway.js'
import {allowTail} from './tail.js'

const patience = 3000         // milliseconds until a missing answer is shown
const hiddenInterval = 20_000 // a tab in the background still shows its title and its icon

const page = name => document.getElementById(name)

let latest                // the fleet.View that is shown
let answered = new Date() // its time
let asked                 // time of the first request since then
let failure               // why there is no answer

async function update() {
  asked ??= Date.now()
  try {
    const site = choice('site')
    const view = await get('fleet', {site, ...siteQuery()})
    answered = new Date()
    asked = failure = undefined
    if (site === choice('site')) show(view)
  } catch (error) {
    failure = error instanceof Unreachable ? 'does not answer' : `can't show the gateways: ${error.message}`
  }
  showVerdict()
}

function show(view) {
  if (latest && latest.site !== view.site) scrollTo(0, 0)
  latest = view
  setText(page('site'), view.site ?? 'all sites')
  page('all-sites').hidden = Boolean(view.gateway || !view.site)
  showText(page('reported-by'), view.reported_by && `Reported by ${view.reported_by}.`)
  showPipeline(view)
  showProblems(view)
  showSites(view)
  showGateways(view)
  showDay(view)
  if (view.gateway) {
    showDevices()
    showDrain(view)
    showGateway(view)
    allowTail()
  }
}

// showVerdict shows the verdict in the first line, the title and the icon. While the server does not answer, the verdict is unknown.
function showVerdict() {
  const isLost = Boolean(failure || asked && Date.now() - asked > patience)
  const server = latest?.gateway ?? 'The server', time = human.clock(answered)
  setText(page('connection'), isLost ? 'no answer' : time)
  page('connection').dataset.severity = isLost ? 'error' : ''
  document.body.classList.toggle('stale', isLost)
  showText(page('unreachable'), isLost && `${server} ${failure ?? 'does not answer'}, since ${time}. The page shows the state of that time.`)

  const verdict = isLost ? {text: `${server} does not answer. The state is unknown.`, severity: 'error'} : latest?.summary
  if (!verdict) return
  const [, cause, effect] = verdict.text.match(/^(.*\.) (.*)$/s) ?? [, verdict.text, ''] // a narrow page breaks the line between them
  fill(page('summary'), {cause, effect})
  page('summary').dataset.severity = verdict.severity ?? ''
  setText(document.querySelector('title'), `${verdict.text} · ${latest?.site ?? 'Cistern'}`)
  const icon = document.querySelector('[rel=icon]'), file = `icon-${verdict.severity ?? 'healthy'}.svg`
  if (icon.getAttribute('href') !== file) icon.href = file
}

function showPipeline(view) {
  page('pipeline').hidden = !view.total.gateways
  showText(page('buffer'), view.pipeline.buffer)
  for (const item of page('pipeline').children) {
    const stage = view.pipeline[item.dataset.stage]
    item.dataset.severity = stage.severity ?? ''
    setText(item.firstElementChild, stage.text)
    if (stage.note) setText(item.lastElementChild, stage.note)
  }
}

const updateNow = repeat(1000, update, hiddenInterval)
addEventListener('hashchange', updateNow)
onSiteQuery(updateNow)
setInterval(showVerdict, 1000)
