-- Passes fuzzed arguments to the library that ARGV[1] selects. Returns "accepted", "rejected" or "changed".
local a, b, c = ARGV[2] or '', ARGV[3] or '', ARGV[4] or ''

local function is_deeper(value, levels)
    if type(value) ~= 'table' then return false end
    for key, inner in pairs(value) do
        if levels == 0 or is_deeper(key, levels - 1) or is_deeper(inner, levels - 1) then return true end
    end
    return false
end

-- Tables as keys cannot be looked up in a copy.
local function same(one, other)
    if type(one) ~= 'table' or type(other) ~= 'table' then return one == other or one ~= one end
    for key, value in pairs(one) do
        if type(key) ~= 'table' and not same(value, other[key]) then return false end
    end
    return true
end

local function survives(value, encode, decode)
    local ok, copy = pcall(decode, encode(value))
    -- cmsgpack cuts off deep nesting.
    return is_deeper(value, 12) or ok and same(value, copy) and same(copy, value)
end

local cases = {
    -- The first encoding rounds numbers to 14 digits.
    j = function() return survives(cjson.decode(cjson.encode(cjson.decode(a))), cjson.encode, cjson.decode) end,
    m = function()
        pcall(cmsgpack.unpack_one, a, tonumber(b))
        pcall(cmsgpack.unpack_limit, a, tonumber(c), tonumber(b))
        local value = cmsgpack.unpack(a)
        pcall(cjson.encode, value)
        return survives(value, cmsgpack.pack, cmsgpack.unpack)
    end,
    s = function()
        pcall(struct.size, a)
        pcall(struct.pack, a, unpack(ARGV, 3))
        pcall(struct.pack, a, struct.unpack(a, b, tonumber(c)))
    end,
    b = function() bit[a](unpack(ARGV, 3)) end,
    t = function()
        local result = string[a](unpack(ARGV, 3))
        if a == 'gmatch' then for _ in result do end end
    end,
}
local ok, is_same = pcall(cases[ARGV[1]])
return not ok and 'rejected' or is_same == false and 'changed' or 'accepted'
