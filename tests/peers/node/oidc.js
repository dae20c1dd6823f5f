// An OpenID provider: node oidc.js PORT [REDIRECT_URI]
// The client `shop` with the secret `secret` gets JWT access tokens for any resource.
// The client `portal`, with the same secret, logs in users of any name.
import { generateKeyPairSync } from "node:crypto";
import { text } from "node:stream/consumers";
import Provider from "oidc-provider";

const port = Number(process.argv[2]);
const redirectUri = process.argv[3] ?? "http://127.0.0.1/callback";
const newKey = (use) => {
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  return { ...privateKey.export({ format: "jwk" }), use };
};

const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [
    {
      client_id: "shop",
      client_secret: "secret",
      token_endpoint_auth_method: "client_secret_post",
      grant_types: ["client_credentials"],
      redirect_uris: [],
      response_types: [],
    },
    { client_id: "portal", client_secret: "secret", redirect_uris: [redirectUri] },
  ],
  claims: { email: ["email", "email_verified"], profile: ["name"] },
  findAccount: (_context, sub) => ({
    accountId: sub,
    claims: () => ({ sub, email: `${sub}@shop.test`, email_verified: true }),
  }),
  // Like Keycloak, it also publishes an encryption key.
  jwks: { keys: [newKey("enc"), newKey("sig")] },
  features: {
    clientCredentials: { enabled: true },
    devInteractions: { enabled: false },
    encryption: { enabled: true },
    resourceIndicators: {
      getResourceServerInfo: (_context, audience) => ({
        audience,
        scope: "read write",
        accessTokenFormat: "jwt",
      }),
    },
  },
});

// The library's own login page loads fonts from the internet.
provider.use(async (context, next) => {
  if (!context.path.startsWith("/interaction/")) return next();
  if (context.method === "GET") {
    context.body = `<form method="post"><label>User <input name="user"></label><button>Log in</button></form>`;
    return;
  }
  const accountId = new URLSearchParams(await text(context.req)).get("user");
  const grant = new provider.Grant({ accountId, clientId: "portal" });
  grant.addOIDCScope("openid email profile");
  const result = { login: { accountId }, consent: { grantId: await grant.save() } };
  context.redirect(await provider.interactionResult(context.req, context.res, result));
});
provider.listen(port, "127.0.0.1");
