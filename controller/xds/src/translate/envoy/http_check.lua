-- Makes an HTTP check and its result like those of the native proxy. The cluster serves all
-- policies with this authorizer, so each check has the settings of its policy as headers.

function envoy_on_request(request)
  local headers = request:headers()
  local method, granted = headers:get("maille-check-method"), headers:get("maille-check-granted")
  headers:remove("maille-check-method")
  headers:remove("maille-check-granted")
  if method then headers:replace(":method", method) end
  request:streamInfo():dynamicMetadata():set("maille", "granted", granted or "")
end

function envoy_on_response(response)
  local headers = response:headers()
  if (headers:get("grpc-status") or "0") ~= "0" then
    -- A proxy fails a request that looks like gRPC with status 200.
    headers:replace(":status", "503")
  elseif headers:get(":status"):sub(1, 1) == "2" then
    headers:replace(":status", "200")
    -- Envoy would keep the client's copy of a header that the authorizer does not set.
    for name in response:streamInfo():dynamicMetadata():get("maille").granted:gmatch("[^,]+") do
      if not headers:get(name) then headers:add("x-envoy-auth-headers-to-remove", name) end
    end
  end
end
