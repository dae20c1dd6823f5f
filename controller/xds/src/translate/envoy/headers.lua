-- The controller defines `NAMES`, `SOURCES`, `MAX_TOKEN_BYTES`, `IS_CHECKED` and `HAS_PATHS` above.

local DIGITS = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"

-- lighttpd reads every character of a name that is not alphanumeric as `-`.
local function canonical(name)
  return (name:gsub("%W", "-"))
end

local GUARDED = {}
for name in pairs(NAMES) do GUARDED[canonical(name)] = true end

local function guarded_names(headers)
  local names = {}
  for name in pairs(headers) do
    if GUARDED[canonical(name)] then names[#names + 1] = name end
  end
  return names
end

local function decode_base64url(text)
  local bytes, value, bits = {}, 0, 0
  for digit in text:gmatch("[%w_-]") do
    value, bits = value * 64 + DIGITS:find(digit, 1, true) - 1, bits + 6
    if bits >= 8 then
      bits = bits - 8
      bytes[#bytes + 1] = string.char(math.floor(value / 2 ^ bits))
      value = value % 2 ^ bits
    end
  end
  return table.concat(bytes)
end

-- The last digits without spare bits, by the number of digits in the last group (RFC 4648 §3.5).
local LAST_DIGITS = {[0] = ".", "^$", "[AQgw]", "[AEIMQUYcgkosw048]"}

-- Returns whether a token is invalid for a reason that the JWT filter does not check.
local function is_invalid(token)
  if #token > MAX_TOKEN_BYTES or not token:find("^[%w_-]+%.[%w_-]+%.[%w_-]+$") then return true end
  for part in token:gmatch("[^.]+") do
    if not part:sub(-1):find(LAST_DIGITS[#part % 4]) then return true end
  end
  local header = decode_base64url(token:match("^[^.]*"))
  header = header:gsub("\\u00(%x%x)", function(code) return string.char(tonumber(code, 16)) end)
  -- Envoy's JSON parser also accepts other quotes, or none.
  return header:find("[{,]%s*[\"']?crit[\"']?%s*:") ~= nil
end

local function header_token(headers, source, is_wanted)
  local value, length = headers:get(source.header) or "", #source.prefix
  local token = value:sub(length + 1):match("^%s*(.*)")
  if token == "" or value:sub(1, length):lower() ~= source.prefix:lower() then return nil end
  if not is_wanted then
    headers:remove(source.header)
  elseif value ~= source.prefix .. token and headers:getNumValues(source.header) == 1 then
    headers:replace(source.header, source.prefix .. token)
  end
  return token
end

-- Also joins the `Cookie` headers, so that the rules see a repeated cookie.
local function cookie_token(headers, source, is_wanted)
  local token, cookies = nil, {}
  for index = 0, headers:getNumValues("cookie") - 1 do
    for cookie in headers:getAtIndex("cookie", index):gmatch("[^;%s][^;]*") do
      local name, value = cookie:match("^([^=%s]*)%s*=%s*(.*)")
      if name ~= source.cookie then
        cookies[#cookies + 1] = cookie
      else
        value = value:match("^.*%S") or ""
        token = token or value:match('^"(.*)"$') or value
        if is_wanted then cookies[#cookies + 1] = name .. "=" .. value end
      end
    end
  end
  if token and #cookies == 0 then
    headers:remove("cookie")
  elseif token then
    headers:replace("cookie", table.concat(cookies, "; "))
  end
  return token ~= "" and token or nil
end

-- Returns the token of the first source that has one, and removes those of later sources.
local function select_token(headers)
  local first
  for _, source in ipairs(SOURCES) do
    local token = (source.header and header_token or cookie_token)(headers, source, not first)
    first = first or token
  end
  return first
end

-- Returns whether the application may read another method or host than the authorizer.
local function is_ambiguous(headers)
  local method, host = headers:get(":method"), headers:get(":authority") or ""
  local override = method == "POST" and headers:get("x-http-method-override")
  host = host:gsub(":%d*$", "")
  return method:find("%l") or (override and override:upper() ~= method)
    or not (host:find("^[%w_.-]*$") or host:find("^%[[%x:.]+%]$"))
end

local function host_name(text)
  return (text:lower():gsub(":%d*$", ""))
end

-- Frameworks prefer these headers to the host that the authorizer checks.
local function remove_other_hosts(headers)
  local host = host_name(headers:get(":authority") or "")
  local forwarded = headers:get("x-forwarded-host")
  if forwarded and host_name(forwarded) ~= host then headers:remove("x-forwarded-host") end
  for value in (headers:get("forwarded") or ""):lower():gmatch("host%s*=([^,;]*)") do
    if host_name(value:match('^"(.*)"$') or value) ~= host then
      headers:remove("forwarded")
      return
    end
  end
end

-- Returns whether a header names another path than the policies see.
local function overrides_path(headers)
  local path = (headers:get(":path") or ""):match("^[^?#]*")
  for _, name in ipairs({"x-original-url", "x-rewrite-url"}) do
    local url = headers:get(name)
    if url and url:gsub("^%a+://[^/\\?#]*", ""):match("^[^?#]*") ~= path then return true end
  end
  return headers:getNumValues("x-original-url") + headers:getNumValues("x-rewrite-url") > 1
end

function envoy_on_request(request)
  for _, name in ipairs(guarded_names(request:headers())) do
    if not NAMES[name] then
      return request:respond({[":status"] = "403"}, "a header has an ambiguous name")
    end
  end
  if IS_CHECKED then
    if is_ambiguous(request:headers()) then
      return request:respond({[":status"] = "403"}, "the method or the host is ambiguous")
    end
    request:headers():remove("x-original-url")
    request:headers():remove("x-rewrite-url")
    remove_other_hosts(request:headers())
  elseif HAS_PATHS and overrides_path(request:headers()) then
    return request:respond({[":status"] = "403"}, "a header overrides the path")
  end
  local token = select_token(request:headers())
  if token and is_invalid(token) then
    -- The rules deny the request only if the JWT filter accepts the token.
    request:streamInfo():dynamicMetadata():set("maille", "invalid_token", true)
  end
  -- Some servers merge trailers into headers. Waiting for them does not buffer the body.
  local trailers = next(NAMES) and request:trailers()
  if trailers then
    for _, name in ipairs(guarded_names(trailers)) do trailers:remove(name) end
  end
end
