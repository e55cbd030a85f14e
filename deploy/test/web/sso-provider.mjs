// The OpenID provider of sso.sh: oidc-provider, a certified implementation, with a login form and a directory in a file.
// It requires PKCE, has new keys at each start, and gives e-mail address and groups only at its userinfo endpoint.
//
//	node sso-provider.mjs FOLDER ADDRESS ISSUER REDIRECT_URI
import { generateKeyPairSync, randomUUID } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { createServer } from 'node:https'
import { text } from 'node:stream/consumers'
import Provider from 'oidc-provider'

const [folder, address, issuer, redirectURI] = process.argv.slice(2)
const read = name => readFileSync(`${folder}/${name}`, 'utf8')
const findPerson = id => JSON.parse(read('people.json'))[id]
const key = generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey.export({ format: 'jwk' })

const provider = new Provider(issuer, {
  clients: [{ client_id: 'flotilla', client_secret: read('client.secret').trim(), redirect_uris: [redirectURI] }],
  claims: { openid: ['sub'], email: ['email', 'email_verified'], profile: ['name'], groups: ['groups'] },
  cookies: { keys: [randomUUID()] },
  features: { devInteractions: { enabled: false } },
  jwks: { keys: [{ ...key, kid: randomUUID() }] },
  pkce: { required: () => true },
  findAccount: (_, id) => findPerson(id) && { accountId: id, claims: () => ({ sub: id, ...findPerson(id) }) },
})
provider.on('server_error', (_, error) => console.error(error))
provider.on('grant.error', (_, error) => console.error(error))

const form = `<!doctype html><html lang="en"><title>Company login</title><h1>Company login</h1>
<form method="post"><label>Employee <input name="id"></label> <button>Sign in</button></form></html>`

async function interact(request, response) {
  const { params } = await provider.interactionDetails(request, response)
  if (request.method === 'GET') return response.setHeader('Content-Type', 'text/html').end(form)
  const accountId = new URLSearchParams(await text(request)).get('id')
  const grant = new provider.Grant({ accountId, clientId: params.client_id })
  grant.addOIDCScope(params.scope)
  await provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } })
}

const serveProtocol = provider.callback()
createServer({ cert: read('id.test.crt'), key: read('id.test.key') }, (request, response) => {
  if (request.url === '/favicon.ico') return response.writeHead(204).end()
  if (!request.url.startsWith('/interaction/')) return serveProtocol(request, response)
  interact(request, response).catch(error => response.writeHead(500).end(String(error)))
}).listen(new URL(issuer).port, address)
